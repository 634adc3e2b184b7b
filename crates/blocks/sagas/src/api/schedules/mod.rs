//! Starts instances on a schedule. Every process of the app follows the stored time and the [ledger](crate::ledger). The id of an
//! instance is made from its time, so each time starts at most one.
//!
//! | file | what |
//! |---|---|
//! | `follow.rs` | the task of one schedule |
//! | `sweep.rs` | forgetting the times of schedules that were removed |
//! | `http.rs` | the routes |

mod follow;
pub mod http;
mod sweep;

pub(super) use follow::run;
pub(super) use sweep::sweep;

use crate::engine::EXTENSION;
use outrigger_jobs::api::controls::shown_time;
use outrigger_kernel::{StorageName, Wall};
use outrigger_keyspace::StoreFault;
use outrigger_server::Host;
use outrigger_workflow::{Instance, Until, WorkflowError, Workflows};
use std::time::Duration;

/// The longest sleep, since the wall clock may be changed meanwhile.
const SLEEP_MAX: Duration = Duration::from_secs(60);
/// The timeout of a commit.
const COMMIT_WITHIN: Duration = Duration::from_secs(10);

/// What a schedule is stored under, and names its instances after. A rename of its document does not change it.
#[derive(Clone)]
struct Identity {
    app: StorageName,
    /// The [first name](crate::first_names) of its saga or workflow.
    first_name: String,
    /// Empty, or `--` and the name of its trigger.
    suffix: String,
}

impl Identity {
    fn new(host: &Host, first_name: &str, suffix: &str) -> Self {
        Self {
            app: host.storage_name(),
            first_name: first_name.to_owned(),
            suffix: suffix.to_owned(),
        }
    }

    /// The key of its ledger, which outlasts a change of its times.
    fn ledger_key(&self) -> (StorageName, String, String) {
        (self.app.clone(), self.first_name.clone(), self.suffix.clone())
    }

    /// The key of its next time, while its times are written as `text`.
    fn due_key(&self, text: &str) -> (StorageName, String, String) {
        (self.app.clone(), self.first_name.clone(), format!("{text}{}", self.suffix))
    }

    fn instance_id(&self, time: Wall) -> String {
        format!("{}-{}{}", self.first_name, shown_time(time).replace(['-', ':'], ""), self.suffix)
    }

    /// The instance for `time`, and its engine.
    async fn instance<'a>(
        &self,
        workflows: &'a Workflows,
        time: Wall,
    ) -> Result<Option<(&'a Workflows, Instance)>, StoreFault> {
        let id = self.instance_id(time);
        for engine in [workflows.extension(EXTENSION), workflows] {
            match engine.outline(&id, Until::Now).await {
                Ok(Some(found)) => return Ok(Some((engine, found))),
                Ok(None) => {}
                Err(WorkflowError::Store(fault)) => return Err(fault),
                Err(error) => return Err(StoreFault::Unavailable(error.to_string())),
            }
        }
        Ok(None)
    }
}
