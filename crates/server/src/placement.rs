//! [`Placement`]: where the namespace of a runtime stands in its store. Few blocks need it: their `Space` is already that of the namespace.

use crate::{Host, factory::Assembly};
use outrigger_kernel::BoxFuture;
use outrigger_keyspace::{KeyRange, Space, Watch};
use tokio::sync::watch;

/// Whether a namespace has a range of the store to itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Isolation {
    /// It was never created, and shares the common range.
    #[default]
    Shared,
    /// It was created.
    Isolated {
        /// Whether its apps may have run before that.
        was_in_use: bool,
    },
    /// The store has not been reached yet.
    Unknown,
}

/// A namespace beyond the border that has granted calls to its apps.
#[derive(Clone, Debug)]
pub struct Neighbour {
    /// Its name.
    pub namespace: String,
    /// Whether it was created.
    pub is_isolated: bool,
    /// Its range. Only the registry and the rollouts may be read.
    pub space: Space,
    /// What it has granted.
    pub grants: Vec<outrigger_calls::CallGrant>,
}

/// What a runtime knows about its namespace.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Placement {
    /// Whether the namespace is isolated.
    pub isolation: Isolation,
    /// The namespaces whose apps it may call.
    pub neighbours: Vec<Neighbour>,
    /// The store's name for the namespace, if the certificate of a Kubernetes pod gives it.
    pub bound_to: Option<String>,
}

/// The placement as it changes: a [part](crate::HostState::part) of each host, and a [service](Assembly::service).
pub type PlacementWatch = watch::Receiver<Placement>;

impl Placement {
    /// The code of the failure of a component that cannot be used while the isolation is [unknown](Isolation::Unknown).
    pub const NEEDED: &str = "OUTR-0048";

    /// The placement of `host`.
    #[must_use]
    pub fn of(host: &Host) -> PlacementWatch {
        host.part().get_or_init(|| watch::channel(Self::default()).1).clone()
    }

    /// The store's name for the namespace of `host`.
    #[must_use]
    pub fn name_in_store(host: &Host) -> String {
        let bound_to = Self::of(host).borrow().bound_to.clone();
        bound_to.unwrap_or_else(|| host.name().namespace().to_owned())
    }

    /// Begins to watch the keys `range(namespace)` of each neighbour. The future ends when they change, or the neighbours do.
    pub fn watch_neighbours(
        mut placement: PlacementWatch,
        range: fn(&str) -> KeyRange,
    ) -> BoxFuture<'static, ()> {
        let watch = |neighbour: &Neighbour| neighbour.space.watch(range(&neighbour.namespace));
        let mut watches =
            Vec::from_iter(placement.borrow_and_update().neighbours.iter().map(watch));
        Box::pin(async move {
            tokio::select! {
                biased;
                Ok(()) = placement.changed() => {}
                () = Watch::any(&mut watches) => {}
            }
        })
    }

    /// Whether the namespace is known to be isolated.
    #[must_use]
    pub fn is_isolated(&self) -> bool {
        matches!(self.isolation, Isolation::Isolated { .. })
    }
}

impl Assembly<'_> {
    /// Whether the app's namespace is isolated.
    #[must_use]
    pub fn isolation(&self) -> Isolation {
        self.service::<PlacementWatch>()
            .map_or(Isolation::Shared, |placement| placement.borrow().isolation)
    }
}
