//! The work on stored instances that follows from the settings of the [vault](crate::vault).
//!
//! | file | what |
//! |---|---|
//! | `keys.rs` | the task that follows the keys in use, and wakes what has waited for one |
//! | `reencrypt.rs` | rewriting rows after a change of the key |
//! | `archive.rs` | moving one history to the bucket |
//! | `archiver.rs` | the task that moves histories and deletes objects |

mod archive;
mod archiver;
mod keys;
mod reencrypt;

pub use reencrypt::WorkflowReencryption;

use crate::workflows::Workflows;
use outrigger_server::metrics::AppMetrics;
use std::sync::atomic::Ordering;

impl Workflows {
    /// Starts to follow the app's key, and to archive. Only the first call has an effect.
    pub(crate) fn start_vault(&self, metrics: Option<&AppMetrics>) {
        let vault = &self.hub().vault;
        if vault.is_started.swap(true, Ordering::Relaxed) {
            return;
        }
        if let Some(metrics) = metrics {
            vault.bucket.metrics.get_or_init(|| metrics.clone());
        }
        let world = self.hub().world();
        let workflows = self.clone();
        let following = async move { workflows.hub().until_stopped(workflows.follow_keys()).await };
        drop(world.spawn("workflow keys", Box::pin(following)));
        drop(world.spawn("workflow archive", Box::pin(archiver::run(self.clone()))));
    }
}
