//! The files of a cluster's node, from which deleted data is erased on request.

use outrigger_engine_raft::Cluster;
use outrigger_keyspace::replica::Erasure;
use outrigger_namespaces::erasure::Storage;
use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

pub(super) struct NodeFiles {
    pub(super) node: Arc<Cluster>,
    pub(super) address: String,
    pub(super) id: u64,
    pub(super) folder: PathBuf,
}

impl Storage for NodeFiles {
    fn address(&self) -> String {
        self.address.clone()
    }

    fn nodes(&self) -> Vec<String> {
        self.node.members().into_iter().map(|member| member.address).collect()
    }

    fn folder(&self) -> &Path {
        &self.folder
    }

    fn id(&self) -> u64 {
        self.id
    }

    fn begin(&self, revision: u64) {
        self.node.begin_erasure(revision);
    }

    fn step(&self) -> Erasure {
        self.node.erasure()
    }
}
