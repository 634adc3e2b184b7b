//! Fences in the metadata of a write, for SDKs that cannot send the header `If-Fence`.
//!
//! A request is one commit, so every fence that it names anywhere guards all its changes. Unknown metadata is ignored, which
//! would let a former holder write after a slip in the name. So an entry that is evidently meant as a fence is refused.

use crate::codes;
use http::{HeaderMap, HeaderName, header};
use outrigger_coordination::Fence;
use outrigger_locks::api::{FENCES_MAX, fence, fences};
use outrigger_resources::spellings::nearest;
use outrigger_server::{
    Host,
    errors::{Fault, malformed},
    http::{Exchange, Query},
    names,
};
use parking_lot::Mutex;

/// The letters of `ifFence`, `If-Fence` and `if_fence`.
const NAME: &str = "iffence";
/// The letters of the names that people guess.
const GUESSES: [&str; 7] = [
    "fence",
    "fences",
    "fencetoken",
    "fencingtoken",
    "iffencingtoken",
    "outriggerfencingtoken",
    "outriggeriffence",
];

/// The fences in the metadata of one request, sorted by their text: many items may repeat one.
#[derive(Default)]
pub(super) struct MetadataFences(Mutex<Vec<(String, Fence)>>);

impl MetadataFences {
    /// Makes the metadata entry `name` a condition of the write, if it is a fence. `is_passed_on` says that the store or subscribers get
    /// the metadata.
    pub(super) fn note(
        &self,
        host: &Host,
        is_passed_on: bool,
        name: &str,
        value: &str,
    ) -> Result<(), Fault> {
        if !is_fence_name(name) {
            // An app may pass a token on to its own store or to subscribers, which check it themselves.
            let is_slip = if has_fence_form(value) {
                !name.to_ascii_lowercase().starts_with(names::CLOUD_EVENT_METADATA)
            } else {
                let has_token = value.contains(|c: char| c.is_ascii_digit());
                has_token && !is_passed_on && resembles_fence_name(name)
            };
            return if is_slip { Err(misspelt(name, "ifFence")) } else { Ok(()) };
        }

        let mut known = self.0.lock();
        let Err(at) = known.binary_search_by(|(text, _)| text.as_str().cmp(value)) else {
            return Ok(());
        };
        if known.len() == FENCES_MAX {
            return Err(malformed(&format!("a request has at most {FENCES_MAX} fences")));
        }
        known.insert(at, (value.to_owned(), fence(host, value)?));
        Ok(())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    pub(super) fn add_to(&self, fences: &mut Vec<Fence>) {
        let known = self.0.lock();
        if !known.is_empty() {
            fences.extend(known.iter().map(|(_, fence)| fence.clone()));
        }
    }
}

/// The fences in HTTP headers or gRPC metadata.
///
/// # Errors
/// If one is malformed or has a wrong name, or if there are too many.
pub fn header_fences(host: &Host, headers: &HeaderMap) -> Result<Vec<Fence>, Fault> {
    if !headers.keys().any(may_name_fence) {
        return Ok(Vec::new());
    }

    let mut all = fences(host, headers)?;
    for (name, value) in headers.iter().filter(|(name, _)| *name != names::IF_FENCE) {
        let name = name.as_str();
        // Some SDKs send their argument `metadata` here, with the name that it has in an item.
        if is_fence_name(name) {
            all.push(fence(host, value.to_str().unwrap_or_default())?);
        } else if value.to_str().is_ok_and(has_fence_form) && resembles_fence_name(name) {
            return Err(misspelt(name, "If-Fence"));
        }
        if all.len() > FENCES_MAX {
            return Err(malformed(&format!("a request has at most {FENCES_MAX} fences")));
        }
    }
    Ok(all)
}

/// For a write to `store` that cannot have a fence as its condition.
///
/// # Errors
/// If the request has a fence in its headers or its query.
pub fn refuse_fences(x: &Exchange<'_>, store: &str) -> Result<(), Fault> {
    let is_in_query = Query(x.raw_query())
        .pairs()
        .any(|(name, value)| is_fence_name(without_prefix(&name)) || has_fence_form(&value));
    if is_in_query || !header_fences(x.host, &x.parts.headers)?.is_empty() {
        let message = format!("state store {store} cannot check a fence");
        return Err(Fault::new(&codes::STATE_UNSUPPORTED, message));
    }
    Ok(())
}

/// A quick test that rules out the usual headers: the name of a fence, and every name that resembles it, has an `f`.
fn may_name_fence(name: &HeaderName) -> bool {
    // Comparing with a standard name takes one step, however long it is.
    let is_standard = name == header::HOST
        || name == header::CONTENT_TYPE
        || name == header::CONTENT_LENGTH
        || name == header::USER_AGENT
        || name == header::ACCEPT
        || name == header::ACCEPT_ENCODING;
    !is_standard && name.as_str().bytes().any(|letter| letter == b'f')
}

pub(super) fn is_fence_name(name: &str) -> bool {
    letters(name).eq(NAME.chars())
}

fn resembles_fence_name(name: &str) -> bool {
    let letters: String = letters(name.strip_prefix("x-").unwrap_or(name)).collect();
    // The start tells a typing error from a word such as `offence`.
    let is_typo = letters.starts_with("if") && nearest(&letters, [NAME]).is_some();
    is_typo || GUESSES.contains(&letters.as_str())
}

fn has_fence_form(value: &str) -> bool {
    let Some((held, condition)) = value.split_once(';') else { return false };
    let Some((kind, number)) = condition.trim().split_once('=') else { return false };
    held.contains('/') && matches!(kind, "token" | "epoch") && number.parse::<u64>().is_ok()
}

fn letters(name: &str) -> impl Iterator<Item = char> {
    name.chars().filter(char::is_ascii_alphanumeric).map(|letter| letter.to_ascii_lowercase())
}

pub(super) fn without_prefix(parameter: &str) -> &str {
    parameter.strip_prefix(names::METADATA_PREFIX).unwrap_or(parameter)
}

fn misspelt(name: &str, right: &str) -> Fault {
    malformed(&format!(
        "{name:.64} would not be checked as a fence: name it {right}, with the value STORE/RESOURCE; token=N"
    ))
}

#[cfg(test)]
mod tests {
    use super::{
        GUESSES, HeaderName, NAME, is_fence_name, may_name_fence, names, resembles_fence_name,
    };

    #[test]
    fn the_quick_test_passes_every_name_that_the_exact_ones_know() {
        for known in GUESSES.into_iter().chain([NAME, names::IF_FENCE]) {
            let slips =
                (0..known.len()).map(|at| format!("X-{}_{}", &known[..at], &known[at + 1..]));
            for text in slips.chain([known.to_uppercase(), known.replace('f', "")]) {
                let name = HeaderName::try_from(&text).unwrap();
                let is_known = is_fence_name(name.as_str()) || resembles_fence_name(name.as_str());
                assert!(may_name_fence(&name) || !is_known, "{text}");
            }
        }
    }
}
