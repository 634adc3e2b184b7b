//! [`Outages`]: what is unavailable, since when and why. It is the one source of the log lines, the gauge and the answer of
//! `healthz?components=true`.
//!
//! Probes and calls report every result here, and only a change is logged. Reporting a success costs one atomic load
//! while nothing is unavailable.

use outrigger_kernel::{Mono, Wall, World, markers::Marker, whole_millis};
use parking_lot::RwLock;
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, gauge::ConstGauge},
};
use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

/// The most callees of an app that are listed, and the most breakers: apps choose their names.
const PER_KIND_MAX: usize = 100;

/// The kinds of things that can be unavailable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    /// The runtime's own store does not answer.
    Store,
    /// The runtime's own store refuses writes for lack of room.
    Disk,
    /// The external system of a component.
    Component,
    /// An app or endpoint that is called.
    Callee,
    /// A circuit breaker that is not closed.
    Breaker,
}

impl Kind {
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Store => "store",
            Self::Disk => "disk",
            Self::Component => "component",
            Self::Callee => "callee",
            Self::Breaker => "breaker",
        }
    }

    /// Whether it is probed. The others are known from the app's traffic alone.
    pub(crate) fn is_probed(self) -> bool {
        matches!(self, Self::Store | Self::Disk | Self::Component)
    }

    /// Says that the one called `name` is unavailable.
    pub(crate) fn outage_sentence(self, name: &str) -> String {
        let state = match self {
            Self::Store | Self::Component | Self::Callee => "is away",
            Self::Disk => "is full",
            Self::Breaker => "is open",
        };
        format!("{} {state}", self.subject(name))
    }

    /// Says that it has returned.
    fn recovery_sentence(self, name: &str) -> String {
        let state = match self {
            Self::Store | Self::Component | Self::Callee => "is back",
            Self::Disk => "has room again",
            Self::Breaker => "has closed",
        };
        format!("{} {state}", self.subject(name))
    }

    fn subject(self, name: &str) -> String {
        match self {
            Self::Store | Self::Disk => "the store".to_owned(),
            Self::Component => format!("the component {name}"),
            Self::Callee => format!("the callee {name}"),
            Self::Breaker => format!("the circuit breaker of {name}"),
        }
    }
}

/// Something that can be unavailable: the id of the app that uses it (empty for all of the process), its kind and its name.
pub(crate) type Dependency<'a> = (&'a str, Kind, &'a str);

/// The state of a dependency.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    /// Its first probe has not ended.
    Unknown,
    Up,
    /// It has failed this often in a row, which is not an outage yet.
    Failing(u32),
    Unavailable,
}

/// A dependency and its state.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    app_id: String,
    pub(crate) kind: Kind,
    pub(crate) name: String,
    pub(crate) state: State,
    pub(crate) since: Onset,
    /// The cause and the time of the latest failure.
    pub(crate) cause: String,
    pub(crate) failed_at: Mono,
}

/// When a dependency began to fail, by both clocks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Onset {
    pub(crate) wall: Wall,
    mono: Mono,
}

/// The dependencies of one process. Clones are the same table.
#[derive(Clone, Debug, Default)]
pub(crate) struct Outages(Arc<Table>);

#[derive(Debug, Default)]
struct Table {
    /// Sorted by [`Entry::key`].
    entries: RwLock<Vec<Entry>>,
    /// Whether any entry is not up.
    has_trouble: AtomicBool,
}

impl Outages {
    /// Lists a dependency that is about to be probed, unless it is listed.
    pub(crate) fn expect(&self, world: &dyn World, key: Dependency<'_>) {
        self.change(|entries| {
            if let Err(at) = find(entries, key) {
                entries
                    .insert(at, Entry::new(key, Onset { wall: world.wall(), mono: world.mono() }));
            }
        });
    }

    /// Records a failure of an attempt that began at `began`. The outage begins with the `threshold`th in a row.
    pub(crate) fn failed(
        &self,
        world: &dyn World,
        key: Dependency<'_>,
        began: Mono,
        threshold: u32,
        cause: String,
    ) {
        let now = world.mono();
        let (app_id, kind, name) = key;
        let ago_ms = whole_millis(now.since(began));
        let since = Onset { wall: Wall(world.wall().0.saturating_sub(ago_ms)), mono: began };
        let begins = self.change(|entries| {
            let of_kind = |entry: &&Entry| entry.kind == kind && entry.app_id == app_id;
            let at = match find(entries, key) {
                Ok(at) => at,
                Err(at)
                    if kind.is_probed()
                        || entries.iter().filter(of_kind).count() < PER_KIND_MAX =>
                {
                    entries.insert(at, Entry::new(key, since));
                    at
                }
                Err(_) => return false,
            };

            let entry = &mut entries[at];
            entry.cause.clone_from(&cause);
            entry.failed_at = now;

            let failures = match entry.state {
                State::Unavailable => return false,
                State::Failing(earlier) => earlier + 1,
                State::Unknown | State::Up => {
                    entry.since = since;
                    1
                }
            };
            entry.state =
                if failures < threshold { State::Failing(failures) } else { State::Unavailable };
            entry.state == State::Unavailable
        });

        if begins {
            let unavailable = kind.outage_sentence(name);
            let app_id = Some(app_id).filter(|id| !id.is_empty());
            tracing::warn!(
                scope = "health",
                app_id,
                kind = kind.word(),
                name,
                "{unavailable}: {cause}"
            );
        }
    }

    /// Records that a dependency has answered a read, which ends its outage unless that is about writes.
    pub(crate) fn reads(&self, world: &dyn World, key: Dependency<'_>) {
        let is_read_only = || {
            let entries = self.0.entries.read();
            find(&entries, key).is_ok_and(|at| Marker::ReadOnly.is_in(&entries[at].cause))
        };
        if self.has_trouble() && !is_read_only() {
            self.works(world, key);
        }
    }

    /// Records that a dependency works, which ends its outage.
    pub(crate) fn works(&self, world: &dyn World, key: Dependency<'_>) {
        if self.has_trouble() && self.state(key).is_some_and(|state| state != State::Up) {
            let before = self.change(|entries| {
                let at = find(entries, key).ok()?;
                let before = entries[at].clone();
                entries[at].state = State::Up;
                if !before.kind.is_probed() {
                    entries.remove(at);
                }
                Some(before)
            });
            if let Some(before) = before {
                before.log_end(world, &before.kind.recovery_sentence(&before.name));
            }
        }
    }

    /// Removes the dependencies of an app that `is_unused` selects.
    pub(crate) fn forget(
        &self,
        world: &dyn World,
        app_id: &str,
        is_unused: impl Fn(&Entry) -> bool,
    ) {
        let removed: Vec<Entry> = self.change(|entries| {
            entries.extract_if(.., |entry| entry.app_id == app_id && is_unused(entry)).collect()
        });
        for entry in removed {
            let unavailable = entry.kind.outage_sentence(&entry.name);
            entry.log_end(world, &format!("{unavailable}, but is no longer used,"));
        }
    }

    /// Whether anything is not known to be up.
    pub(crate) fn has_trouble(&self) -> bool {
        self.0.has_trouble.load(Relaxed)
    }

    pub(crate) fn state(&self, key: Dependency<'_>) -> Option<State> {
        let entries = self.0.entries.read();
        find(&entries, key).ok().map(|at| entries[at].state)
    }

    /// The dependencies of an app, those of its process included, that are not known to be up.
    pub(crate) fn troubles(&self, app_id: &str) -> Vec<Entry> {
        let concerns = |entry: &&Entry| entry.app_id.is_empty() || entry.app_id == app_id;
        self.0
            .entries
            .read()
            .iter()
            .filter(concerns)
            .filter(|entry| entry.state != State::Up)
            .cloned()
            .collect()
    }

    fn change<T>(&self, change: impl FnOnce(&mut Vec<Entry>) -> T) -> T {
        let mut entries = self.0.entries.write();
        let result = change(&mut entries);
        self.0.has_trouble.store(entries.iter().any(|entry| entry.state != State::Up), Relaxed);
        result
    }
}

fn find(entries: &[Entry], key: Dependency<'_>) -> Result<usize, usize> {
    entries.binary_search_by(|entry| entry.key().cmp(&key))
}

impl Entry {
    fn new((app_id, kind, name): Dependency<'_>, since: Onset) -> Self {
        let app_id = app_id.into();
        let name = name.into();
        let cause = "it has not answered yet".into();
        Self { app_id, kind, name, state: State::Unknown, since, cause, failed_at: since.mono }
    }

    fn key(&self) -> Dependency<'_> {
        (&self.app_id, self.kind, &self.name)
    }

    /// How long it has been failing.
    pub(crate) fn duration(&self, world: &dyn World) -> Duration {
        world.mono().since(self.since.mono)
    }

    fn log_end(&self, world: &dyn World, what: &str) {
        if self.state == State::Unavailable {
            let Self { name, cause, .. } = self;
            let kind = self.kind.word();
            let seconds = self.duration(world).as_secs();
            let app_id = Some(&*self.app_id).filter(|id| !id.is_empty());

            // A warning, so that every log that has the start of an outage has its end too.
            tracing::warn!(
                scope = "health",
                app_id,
                kind,
                name,
                seconds,
                cause,
                "{what} after {seconds} s"
            );
        }
    }
}

impl Collector for Outages {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let help = "1 while the store, its disk, a component or a callee is away, or a circuit breaker is open.";
        let mut family =
            encoder.encode_descriptor("outrigger_outage", help, None, MetricType::Gauge)?;
        for Entry { app_id, kind, name, state, .. } in self.0.entries.read().iter() {
            let name = name.replace(['"', '\\', '\n'], "_");
            let labels = [("app_id", app_id.as_str()), ("kind", kind.word()), ("name", &name)];
            ConstGauge::new(i64::from(*state == State::Unavailable))
                .encode(family.encode_family(&labels)?)?;
        }
        Ok(())
    }
}
