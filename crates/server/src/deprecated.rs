//! The former names of public items, which released programs may use.
//!
//! The former methods of [`Block`] can be called on a `dyn Block`. They are not in the trait, because a block that overrode one
//! would compile, and the runtime would never call it.

use crate::{
    Block, Components, FoldedPath, FromStore, HealthWatch, Host,
    factory::{Assembly, Factory},
    metrics::Sample,
    ownership::{Owned, Owner, Ownership, StoredRow},
    problems::{Apps, ListedProblem},
    queues::{Backlog, Carrier, Work},
    roles::{Diagnostics, Lifecycle, Recovery, Scaling},
};
use outrigger_command::failure::Failure;
use outrigger_kernel::{BoxFuture, Wall};
use outrigger_keyspace::{KeyRange, Space, StoreFault};
use outrigger_proto::runtime::v1::GetMetadataResponse;
use std::{future::ready, sync::Arc, time::Duration};

pub use crate::queues::{Backlog as Leftover, Carrier as Queue, Work as Waits};

#[doc(hidden)]
#[expect(non_upper_case_globals, non_snake_case, reason = "they were variants")]
impl Work {
    #[deprecated(note = "renamed to `Attended`")]
    pub const Elsewhere: Self = Self::Attended;

    #[deprecated(note = "renamed to `OfOtherApps`")]
    pub const Patiently: Self = Self::OfOtherApps;

    #[deprecated(note = "renamed to `Due`")]
    pub fn Since(time: Wall) -> Self {
        Self::Due(time)
    }
}

#[doc(hidden)]
impl dyn Carrier + '_ {
    #[deprecated(note = "use `work_from`")]
    pub fn has_work_from(&self, time: Wall) -> BoxFuture<'_, Option<bool>> {
        Box::pin(async move {
            match self.work_from(time).await {
                Work::Empty => Some(false),
                Work::Attended | Work::Due(_) | Work::OfOtherApps => Some(true),
                Work::Unreachable | Work::Unseen => None,
            }
        })
    }
}

/// Supplies the default methods of a role that a block does not have.
struct Absent;

impl Lifecycle for Absent {}
impl Diagnostics for Absent {}
impl Scaling for Absent {}

#[doc(hidden)]
#[deprecated(note = "use the role in `Block::roles` that has this method")]
impl dyn Block + '_ {
    pub fn factories(&self) -> &'static [&'static dyn Factory] {
        self.roles().component_types.map(|role| role.factories()).unwrap_or_default()
    }

    pub fn assembled(&self, assembly: &mut Assembly<'_>) -> Result<(), Failure> {
        self.roles().component_types.map_or(Ok(()), |role| role.assembled(assembly))
    }

    pub fn open(&self, host: &Host, space: &Space) {
        self.roles().lifecycle.unwrap_or(&Absent).open(host, space);
    }

    pub fn use_components(&self, host: &Arc<Host>, components: &Components) {
        self.roles().lifecycle.unwrap_or(&Absent).use_components(host, components);
    }

    pub fn reload<'a>(&self, host: &'a Arc<Host>, is_attached: bool) -> BoxFuture<'a, ()> {
        self.roles().lifecycle.unwrap_or(&Absent).reload(host, is_attached)
    }

    pub fn attach<'a>(&self, host: &'a Arc<Host>, health: HealthWatch) -> BoxFuture<'a, ()> {
        self.roles().lifecycle.unwrap_or(&Absent).attach(host, health)
    }

    pub fn is_starting(&self, host: &Host) -> bool {
        self.roles().lifecycle.unwrap_or(&Absent).is_starting(host)
    }

    pub fn start(&self, host: &Arc<Host>, health: HealthWatch) {
        self.roles().lifecycle.unwrap_or(&Absent).start(host, health);
    }

    pub fn detach(&self, host: &Arc<Host>) -> BoxFuture<'static, ()> {
        self.roles().lifecycle.unwrap_or(&Absent).detach(host)
    }

    pub fn withdraw(&self, host: &Host) {
        self.roles().lifecycle.unwrap_or(&Absent).withdraw(host);
    }

    pub fn drain<'a>(&self, host: &'a Host, grace: Duration) -> BoxFuture<'a, ()> {
        self.roles().lifecycle.unwrap_or(&Absent).drain(host, grace)
    }

    pub fn close<'a>(&self, host: &'a Host) -> BoxFuture<'a, ()> {
        self.roles().lifecycle.unwrap_or(&Absent).close(host)
    }

    pub fn closed<'a>(&self, host: &'a Host) -> BoxFuture<'a, ()> {
        self.roles().lifecycle.unwrap_or(&Absent).closed(host)
    }

    pub fn is_callback(&self, host: &Host, path: &FoldedPath) -> Option<bool> {
        self.roles().callbacks.map_or(Some(false), |role| role.is_callback(host, path))
    }

    pub fn pass_on<'a>(&self, host: &'a Arc<Host>, backlog: &'a Backlog) -> BoxFuture<'a, ()> {
        match self.roles().queues {
            Some(role) => role.pass_on(host, &backlog.queue),
            None => Box::pin(ready(())),
        }
    }

    pub fn ownership(&self, row: StoredRow<'_>) -> Owned {
        match self.roles().storage {
            Some(role) => role.ownership(row),
            None => Ok(Ownership::new(self.describe().name, String::new(), Owner::Anyone)),
        }
    }

    pub fn intake_tables(&self) -> Vec<u16> {
        self.roles().storage.map(|role| role.intake_tables()).unwrap_or_default()
    }

    pub fn read_by_all(&self) -> Option<KeyRange> {
        self.roles().storage?.read_by_all()
    }

    pub fn read_by_callers(&self, namespace: &str) -> Option<KeyRange> {
        self.roles().storage?.read_by_callers(namespace)
    }

    pub fn repair_times<'a>(
        &self,
        space: &'a Space,
        latest: Wall,
    ) -> BoxFuture<'a, Result<u64, StoreFault>> {
        match self.roles().storage {
            Some(role) => role.repair_times(space, latest),
            None => Box::pin(ready(Ok(0))),
        }
    }

    pub fn recovery(&self) -> Option<&'static dyn Recovery> {
        self.roles().recovery
    }

    pub fn add_metadata(&self, host: &Host, metadata: &mut GetMetadataResponse) {
        self.roles().diagnostics.unwrap_or(&Absent).add_metadata(host, metadata);
    }

    pub fn own_problems(&self, host: &Host) -> Vec<ListedProblem> {
        self.roles().diagnostics.unwrap_or(&Absent).own_problems(host)
    }

    pub fn stored_problems<'a>(
        &self,
        host: &'a Arc<Host>,
        apps: &'a Apps,
    ) -> FromStore<'a, ListedProblem> {
        self.roles().diagnostics.unwrap_or(&Absent).stored_problems(host, apps)
    }

    pub fn gauges<'a>(&self, host: &'a Arc<Host>, apps: &'a Apps) -> FromStore<'a, Sample> {
        self.roles().diagnostics.unwrap_or(&Absent).gauges(host, apps)
    }

    pub fn backlog<'a>(
        &self,
        host: &'a Arc<Host>,
        app: &'a str,
    ) -> FromStore<'a, (&'static str, u64)> {
        self.roles().scaling.unwrap_or(&Absent).backlog(host, app)
    }

    pub fn is_busy<'a>(
        &self,
        host: &'a Host,
        app: &'a str,
    ) -> BoxFuture<'a, Result<bool, StoreFault>> {
        self.roles().scaling.unwrap_or(&Absent).is_busy(host, app)
    }
}
