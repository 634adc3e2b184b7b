//! What a runtime does with a request while its store is on hold, after `restore --hold`.
//!
//! A held store does no work of its own: it delivers nothing, runs nothing and hosts nothing. So there are three kinds of request.
//!
//! | the request | on a held store |
//! |---|---|
//! | reads, writes, or calls an app or a component | It is served as usual. |
//! | stores work for later, or opens a stream for work | It is served too. The work waits for the release. |
//! | cannot be answered without such work | It is refused at once. `refusal` lists these. |
//!
//! No request waits for the release. A test sends every route and method to a held store to check that.

use crate::{
    Host,
    errors::{Fault, catalogue},
};
use outrigger_keyspace::{Hold, Space};

/// The store, as a part of a host.
struct Store(Space);

pub(crate) fn open(host: &Host, space: &Space) {
    host.part().get_or_init(|| Store(space.clone()));
}

/// What a held store does not do, if it refuses the route or method `operation` for that reason. `api` and `version` are those of
/// allow and deny lists.
fn refusal(api: &str, version: &str, operation: &str) -> Option<&'static str> {
    match (api, version, operation) {
        // The alpha routes read an actor's state and reminders for operators, and need no host.
        ("actors", "v1", _) => Some("hosts no actors"),
        (.., "ReceiveEvents") => Some("delivers no events"),
        (.., "WaitForInstanceStart" | "WaitForInstanceCompletion") => Some("runs no workflows"),
        // Nobody would finish one that is interrupted, and the old store would roll its prepared branches back.
        (.., "RunTransaction") => Some("coordinates no transactions"),
        (.., "ChangeShards") => Some("moves no keys between shards"),
        _ => None,
    }
}

/// Refuses a request that the store of `host` cannot answer because it is on hold.
pub(crate) fn admit(host: &Host, api: &str, version: &str, operation: &str) -> Result<(), Fault> {
    match refusal(api, version, operation) {
        Some(why) if held_store(host).is_some() => {
            let message =
                format!("the store is on hold after `outrigger restore --hold`, and {why}");
            Err(Fault::new(&catalogue::STORE_ON_HOLD, message))
        }
        _ => Ok(()),
    }
}

/// The store of `host`, if it is on hold.
#[must_use]
pub fn held_store(host: &Host) -> Option<&Space> {
    let Store(space) = host.part().get()?;
    (space.hold() == Hold::Held).then_some(space)
}
