//! The text form of a fence: a lock or slot that must still be held for a state write to succeed.
//!
//! | held | syntax in headers and metadata |
//! |---|---|
//! | a lock | `STORE/RESOURCE; token=N` |
//! | a slot of a group | `STORE/GROUP/SLOT; epoch=N` |

use super::LockStore;
use http::{HeaderMap, HeaderName};
use outrigger_coordination::Fence;
use outrigger_server::{
    Host,
    errors::{Fault, malformed},
    names,
};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};

/// Most fences of one request.
pub const FENCES_MAX: usize = 8;

/// The characters of a name that are percent-encoded in a header.
const ENCODED: &AsciiSet = &CONTROLS.add(b'%').add(b';').add(b'/').add(b' ').add(b',');

/// Formats the fence of a slot of `group` in `epoch`, as [`parse_fence`] reads it.
pub(crate) fn slot_fence(store: &str, group: &str, slot: u32, epoch: u64) -> String {
    format!("{store}/{}/{slot}; epoch={epoch}", utf8_percent_encode(group, ENCODED))
}

/// Parses the fences in `headers`: the locks and slots that must still be held for a write to succeed.
pub fn fences(host: &Host, headers: &HeaderMap) -> Result<Vec<Fence>, Fault> {
    static IF_FENCE: HeaderName = HeaderName::from_static(names::IF_FENCE);
    let values = headers.get_all(&IF_FENCE).iter();
    let fences = values.map(|value| parse_fence(host, value.to_str().ok()?));
    let fences: Option<Vec<Result<Fence, Fault>>> = fences.collect();
    let fences = fences.filter(|fences| fences.len() <= FENCES_MAX).ok_or_else(|| {
        malformed(&format!(
            "{} is STORE/RESOURCE; token=N for a lock or STORE/GROUP/SLOT; epoch=N for a slot, {FENCES_MAX} times at most",
            names::IF_FENCE
        ))
    })?;
    fences.into_iter().collect()
}

/// Parses the fence that is the value of a metadata entry.
pub fn fence(host: &Host, text: &str) -> Result<Fence, Fault> {
    let form =
        "ifFence is STORE/RESOURCE; token=N for a lock or STORE/GROUP/SLOT; epoch=N for a slot";
    parse_fence(host, text).unwrap_or_else(|| Err(malformed(form)))
}

/// Parses one fence and looks up its lock store; `None` if the syntax is invalid.
fn parse_fence(host: &Host, text: &str) -> Option<Result<Fence, Fault>> {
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
    Some(LockStore::find(host, store).and_then(|store| {
        let name = store.physical(&name)?;
        let locks = store.embedded("fencing tokens")?;
        Ok(match slot {
            None => Fence::lock(locks.clone(), &name, number),
            Some(slot) => Fence::slot(locks.groups(), &name, slot, number),
        })
    }))
}
