//! One stay of the app: the time for which it is there to run actors, and the settings of their types.

use crate::ports::App;
use std::{
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

/// How the actors of a type are run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TypeSettings {
    /// After how long without a turn an actor is deactivated.
    pub idle: Duration,
    /// How long a turn may go on once its actor is to move; `None` for as long as it takes.
    pub drain: Option<Duration>,
    /// How deeply reentrant calls may be nested; `None` without reentrancy.
    pub depth_max: Option<u32>,
}

impl Default for TypeSettings {
    fn default() -> Self {
        Self { idle: Duration::from_secs(3_600), drain: None, depth_max: None }
    }
}

/// One stay of the app, for one type.
pub(crate) struct Hosting {
    pub(crate) app: Arc<dyn App>,
    /// The name under which its activations are stored.
    pub(crate) instance: String,
    pub(crate) settings: TypeSettings,
    /// Ends the stay for all types.
    pub(crate) stop: CancellationToken,
    pub(crate) firing: Arc<Semaphore>,
    /// Whether it has had a slot.
    pub(crate) is_placed: AtomicBool,
}
