//! What runs beside an engine in the process that holds it: the rules of namespaces, and erasures.

use crate::BLOCKS;
use outrigger_engine_local::Local;
use outrigger_engine_remote::Opened;
use outrigger_kernel::World;
use outrigger_keyspace::{Space, replica::Erasure};
use outrigger_namespaces::{
    Governor,
    erasure::{self, Storage},
};
use std::{
    path::{Path, PathBuf},
    sync::Arc,
};
use tokio_util::sync::CancellationToken;

/// Puts a [`Governor`] before an engine. If the engine has `files`, they are erased on request.
pub(super) fn governed(
    opened: Opened,
    files: Option<Box<dyn Storage>>,
    world: &Arc<dyn World>,
) -> Opened {
    let Opened { engine, failure, close } = opened;
    let store = Space::new(engine, Arc::clone(world));
    let stop = CancellationToken::new();
    if let Some(files) = files {
        let serving =
            stop.clone().run_until_cancelled_owned(Box::pin(erasure::serve(store.clone(), files)));
        drop(world.spawn("erasures", Box::pin(async { serving.await.unwrap_or_default() })));
    }

    let engine = Governor::new(store, &BLOCKS, stop.clone());
    let running = stop.drop_guard();
    let close = Box::new(move || {
        drop(running);
        close()
    });
    Opened { engine, failure, close }
}

/// The files of a store on one host.
pub(super) struct LocalFiles {
    pub(super) engine: Arc<Local>,
    pub(super) folder: PathBuf,
}

impl Storage for LocalFiles {
    fn address(&self) -> String {
        String::new()
    }

    fn nodes(&self) -> Vec<String> {
        Vec::new()
    }

    fn folder(&self) -> &Path {
        &self.folder
    }

    fn id(&self) -> u64 {
        self.engine.id()
    }

    fn begin(&self, revision: u64) {
        self.engine.begin_erasure(revision);
    }

    fn step(&self) -> Erasure {
        self.engine.continue_erasure()
    }
}
