//! [`Actors`] and its state. Its operations are in `routing.rs`, `hosting.rs`, `write.rs` and `reminders.rs`.

use crate::{placement::Placement, ports::Peers, shared::Shared, stay::Hosting, table::ActorType};
use outrigger_kernel::AppName;
use outrigger_keyspace::Space;

use outrigger_work::Drain;
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};
use tokio::sync::{Notify, watch};

/// The actors as one app sees them: all of its namespace can be called, and some may be hosted.
pub struct Actors {
    pub(crate) shared: Arc<Shared>,
    pub(crate) peers: Arc<dyn Peers>,
    pub(crate) placements: Mutex<BTreeMap<String, Arc<Placement>>>,
    /// Every type that has been hosted here.
    pub(crate) types: Mutex<BTreeMap<String, Arc<ActorType>>>,
    /// Those that are hosted now.
    pub(crate) hostings: Mutex<Vec<(Arc<ActorType>, Arc<Hosting>)>>,
    pub(crate) is_app_new: AtomicBool,
    /// Tells that a message has found no host for a type that has been hosted here.
    pub(crate) missed: Notify,
    /// Whether the runtime stops, and its last turns have ended.
    pub(crate) has_left: AtomicBool,
    pub(crate) standby: Option<watch::Receiver<bool>>,
}

impl Actors {
    /// The actors in `space`, for `app`. `member` is the name by which `peers` reach this host. After
    /// `lease` without a sign of it, others take over its actors.
    #[must_use]
    pub fn new(
        space: Space,
        app: AppName<'_>,
        (member, peers): (String, Arc<dyn Peers>),
        lease: Duration,
    ) -> Self {
        let shared = Arc::new(Shared {
            space,
            namespace: app.namespace().to_owned(),
            app: app.into(),
            member,
            lease,
            app_generation: 0.into(),
            tasks: Drain::default(),
            is_finishing: false.into(),
        });
        Self {
            shared,
            peers,
            placements: Mutex::default(),
            types: Mutex::default(),
            hostings: Mutex::default(),
            is_app_new: AtomicBool::default(),
            missed: Notify::new(),
            has_left: AtomicBool::default(),
            standby: None,
        }
    }

    pub(crate) fn hosted(&self, actor_type: &str) -> Option<Arc<ActorType>> {
        self.types.lock().get(actor_type).cloned()
    }
}

impl fmt::Debug for Actors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Actors({})", self.shared.member)
    }
}
