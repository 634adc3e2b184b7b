//! [`Diagnostics`]: the role of a block that has something to tell operators.

use crate::{
    FromStore, Host,
    host::registry_view::{local_hosts, other_processes},
    listed_runtime::ListedRuntime,
    metrics::Sample,
    problem::ListedProblem,
};
use outrigger_kernel::StorageName;
use outrigger_proto::runtime::v1::GetMetadataResponse;
use std::{collections::BTreeSet, future::ready, sync::Arc};

/// What a block adds to the metadata API, `outrigger doctor`, the status of the store and a scrape.
pub trait Diagnostics: Sync {
    /// Fills the fields that Dapr's metadata API has for the block.
    fn add_metadata(&self, _host: &Host, _metadata: &mut GetMetadataResponse) {}

    /// The problems of the app that only this runtime knows of, from its memory.
    fn own_problems(&self, _host: &Host) -> Vec<ListedProblem> {
        Vec::new()
    }

    /// The problems of `apps` that the store shows, whether or not these apps run. `host` is that of any app.
    fn stored_problems<'a>(
        &self,
        _host: &'a Arc<Host>,
        _apps: &'a Apps,
    ) -> FromStore<'a, ListedProblem> {
        Box::pin(ready(Ok(Vec::new())))
    }

    /// The runtimes that use other ranges of the store, as far as `host` may know of them.
    fn runtimes_elsewhere<'a>(&self, _host: &'a Host) -> FromStore<'a, ListedRuntime> {
        Box::pin(ready(Ok(Vec::new())))
    }

    /// The gauges that are worked out at a scrape, for `apps`. `host` is that of any app.
    fn gauges<'a>(&self, _host: &'a Arc<Host>, _apps: &'a Apps) -> FromStore<'a, Sample> {
        Box::pin(ready(Ok(Vec::new())))
    }
}

/// The apps that a block is asked about.
#[derive(Clone, Debug, Default)]
pub struct Apps {
    except: BTreeSet<StorageName>,
}

impl Apps {
    /// All apps but those that only other processes with a metrics port run, since these report on them.
    #[must_use]
    pub fn not_elsewhere(host: &Arc<Host>) -> Self {
        let others = other_processes(host);
        let answering = others
            .iter()
            .filter(|node| !node.is_silent() && node.apps.iter().any(|app| !app.lacks_metrics));
        let mut except: BTreeSet<_> = answering.flat_map(|node| node.storage_names()).collect();
        for host in local_hosts(host) {
            except.remove(&host.storage_name());
        }
        Self { except }
    }

    /// Whether `app` is one of them.
    #[must_use]
    pub fn contains(&self, app: &str) -> bool {
        !self.except.contains(app)
    }
}
