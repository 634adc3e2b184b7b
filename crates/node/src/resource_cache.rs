//! [`Cache`]: the resources that a process has read from its files, or from those that its feed has staged.

use crate::{
    feed::Feed,
    resources::{Loaded, read, read_without_defaults},
};
use outrigger_command::Environment;
use outrigger_settings::{feed::FeedSettings, node::NodeSettings};
use parking_lot::Mutex;
use std::{collections::BTreeMap, path::PathBuf, sync::Arc};

/// The resources read since the last reload. Apps that share a folder read it once, and all see the same content.
#[derive(Debug)]
pub(super) struct Cache {
    read: Mutex<BTreeMap<Vec<PathBuf>, Arc<Loaded>>>,
    /// Whether apps that bring no components get the defaults.
    defaults: bool,
    /// Where the files come from, in a pod that the controller serves.
    pub(super) feed: Option<Arc<Feed>>,
}

impl Cache {
    pub(super) fn new(defaults: bool) -> Self {
        Self { read: Mutex::default(), defaults, feed: None }
    }

    pub(super) fn of(settings: &NodeSettings) -> Self {
        let feed = settings.feed.as_ref().map(|feed| Arc::new(Feed::new(feed)));
        Self { feed, ..Self::new(settings.default_components) }
    }

    /// For a command without a node. In a pod that the controller serves, it sees what the sidecar sees.
    pub(super) fn of_command(environment: &Environment) -> Self {
        let feed = FeedSettings::of_pod(environment).map(|settings| Arc::new(Feed::new(&settings)));
        Self { feed, ..Self::new(true) }
    }

    pub(super) fn read(&self, paths: &[PathBuf]) -> Arc<Loaded> {
        let mut cache = self.read.lock();
        let read = || {
            Arc::new(match &self.feed {
                Some(feed) => feed.complete(read_without_defaults(paths)),
                None if self.defaults => read(paths),
                None => read_without_defaults(paths),
            })
        };
        let loaded = cache.entry(paths.to_vec()).or_insert_with(read);
        Arc::clone(loaded)
    }

    pub(super) fn clear(&self) {
        self.read.lock().clear();
    }
}

#[cfg(test)]
mod tests {
    use super::Cache;

    #[test]
    fn without_defaults_only_the_files_count() {
        let folder = tempfile::tempdir().unwrap();
        let paths = [folder.path().to_owned()];
        let with = |defaults| Cache::new(defaults).read(&paths).components("any", "").len();
        assert_eq!((with(true), with(false)), (5, 0));
        assert_eq!(Cache::new(false).read(&[]).resources.len(), 0);
    }
}
