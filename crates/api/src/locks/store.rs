//! Lock store components, and parsing of fencing tokens: shared by locks, groups and fenced state writes.
//!
//! A fence is a lock or slot that must still be held for a state write to succeed. In headers and gRPC metadata:
//!
//! | held | syntax |
//! |---|---|
//! | a lock | `STORE/RESOURCE; token=N` |
//! | a slot of a group | `STORE/GROUP/SLOT; epoch=N` |

use crate::{
    components,
    errors::{Entry, Fault, catalogue, malformed},
    host::Host,
    metrics::ComponentKind,
    names,
};
use http::HeaderMap;
use outrigger_coordination::{AnyLocks, Fence, Groups, Locks};
use outrigger_state::KeyPrefix;
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};
use std::{fmt::Display, sync::Arc};

/// What every lock store here can do.
pub const LOCK_CAPABILITIES: &[&str] =
    &["FENCING", "RENEW", "WAIT", "SHARED", "REENTRANT", "SESSIONS", "BARRIERS", "GROUPS"];
/// Most fences of one request.
const FENCES_MAX: usize = 8;
/// What a name may not have in it where it stands in a header.
const ENCODED: &AsciiSet = &CONTROLS.add(b'%').add(b';').add(b'/').add(b' ').add(b',');

/// A lock store.
#[derive(Debug)]
pub struct LockComponent {
    /// Its name.
    pub name: Arc<str>,
    /// Its locks.
    pub locks: AnyLocks,
    /// The key prefix of resource and group names.
    pub prefix: KeyPrefix,
}

/// A lock store, bound to one app.
pub(crate) struct LockStore<'a> {
    host: &'a Host,
    pub(crate) component: Arc<LockComponent>,
}

impl<'a> LockStore<'a> {
    /// The store called `name`.
    pub(crate) fn find(host: &'a Host, name: &str) -> Result<Self, Fault> {
        let entries = [&catalogue::LOCK_NOT_CONFIGURED, &catalogue::LOCK_NOT_FOUND];
        let components = host.components.load();
        let component = components::find(&components, |all| &all.locks, "lock", name, entries)?;
        Ok(Self { host, component })
    }

    /// The name of a resource or group with its key prefix.
    pub(crate) fn physical(&self, name: &str) -> Result<String, Fault> {
        let Self { host, component } = self;
        let physical =
            component.prefix.physical(&host.app_id, &host.namespace, &component.name, name);
        physical.map_err(|error| {
            malformed(&format!("{name:?} cannot be the name of a lock or a group: {error}"))
        })
    }

    /// The embedded locks, for a feature (`what`) that external lock stores lack.
    pub(crate) fn embedded(&self, what: &'static str) -> Result<&Locks, Fault> {
        let locks = self.component.locks.embedded(what);
        locks.map_err(|error| self.fault(&catalogue::LOCK_NOT_SUPPORTED, &error))
    }

    /// Its groups.
    pub(crate) fn groups(&self) -> Result<Groups, Fault> {
        self.embedded("groups").map(Locks::groups)
    }

    /// Runs an operation on the store and records its metrics.
    pub(crate) async fn counted<T, E>(
        &self,
        operation: &'static str,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let place = (ComponentKind::Locks, &self.component.name);
        self.host.metrics.counted(&*self.host.world, place, operation, work).await
    }

    /// The error of an operation on the store.
    pub(crate) fn fault(&self, entry: &'static Entry, error: &dyn Display) -> Fault {
        Fault::new(entry, format!("lock store {}: {error}", self.component.name))
    }
}

/// The fence of a slot of the group (store and name) in `epoch`, as [`fences`] reads it.
pub(crate) fn slot_fence((store, group): (&str, &str), slot: u32, epoch: u64) -> String {
    format!("{store}/{}/{slot}; epoch={epoch}", utf8_percent_encode(group, ENCODED))
}

/// Parses the fences in `headers`; names are percent-encoded where necessary.
pub(crate) fn fences(host: &Host, headers: &HeaderMap) -> Result<Vec<Fence>, Fault> {
    let given = headers.get_all(names::IF_FENCE).iter();
    let fences = given.map(|value| fence(host, value.to_str().ok()?));
    let fences: Option<Vec<Result<Fence, Fault>>> = fences.collect();
    let few = fences.filter(|fences| fences.len() <= FENCES_MAX).ok_or_else(|| {
        malformed(&format!(
            "{} is STORE/RESOURCE; token=N for a lock or STORE/GROUP/SLOT; epoch=N for a slot, {FENCES_MAX} times at most",
            names::IF_FENCE
        ))
    })?;
    few.into_iter().collect()
}

/// `None` for what is no fence.
fn fence(host: &Host, text: &str) -> Option<Result<Fence, Fault>> {
    let (owned, number) = text.split_once(';')?;
    let (kind, number) = number.trim().split_once('=')?;
    let number = number.parse().ok()?;
    let (store, name) = owned.trim().split_once('/')?;
    let (name, slot) = match kind {
        "token" => (name, None),
        "epoch" => name.rsplit_once('/').map(|(group, slot)| (group, Some(slot)))?,
        _ => return None,
    };
    let slot = slot.map(str::parse).transpose().ok()?;
    let name = percent_decode_str(name).decode_utf8().ok()?;
    let found = LockStore::find(host, store).and_then(|store| Ok((store.physical(&name)?, store)));
    Some(found.and_then(|(name, store)| {
        let locks = store.embedded("fencing tokens")?;
        Ok(match slot {
            None => Fence::lock(locks.clone(), &name, number),
            Some(slot) => Fence::slot(locks.groups(), &name, slot, number),
        })
    }))
}
