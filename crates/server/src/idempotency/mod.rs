//! The header `Idempotency-Key` (draft-ietf-httpapi-idempotency-key-header), over HTTP and gRPC.
//!
//! | file | what |
//! |---|---|
//! | `calls.rs` | which calls of the app are checked |
//! | `keyed.rs` | the check of one call, also of an actor |
//! | `meaning.rs` | whether two requests are the same |
//! | `inbox.rs` | a key in the commit of its handler |
//! | `steps.rs` | what a saga asks about the keys of its steps |
//! | `response.rs` | the stored form of the app's response |
//! | `owner.rs` | who may have that response |
//! | `own.rs` | keys of the app's own requests, such as a publish |
//!
//! The states of a key are in [`outrigger_work::idempotency`]. Its entry is in the table `0x0b00`, under the app and a hash of
//! the caller and the key. A request with a key is handled in a task of its own, so that it ends even if its client leaves.

mod calls;
pub mod inbox;
mod keyed;
mod meaning;
pub(crate) mod own;
mod owner;
mod response;
mod selection;
mod steps;
pub mod workflow_step;

pub(crate) use calls::guard_app;
pub use keyed::KeyedCall;
pub use meaning::decompressed;
pub use own::{RequestKey, once};
pub(crate) use own::{detached, has_key};
pub use steps::SagaStep;

use crate::{
    Host,
    errors::{Effect, Entry, Fault, catalogue},
    names,
};
use aws_lc_rs::digest::{Context, SHA256};
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue};
use outrigger_kernel::StorageName;
use outrigger_keyspace::{Space, StoreFault, Table};
use outrigger_resources::Idempotency;
use outrigger_work::{
    Drain,
    idempotency::{Keys, Known, Request},
};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

const ENTRIES: Table<(StorageName,), ()> = Table::new(0x0b00);
const DIGEST_BYTES: usize = 16;
/// The longest key, in bytes.
const KEY_BYTES_MAX: usize = 255;
/// How long a runtime that stops waits for responses to be stored.
const FINISHED_WITHIN: Duration = Duration::from_secs(2);

static KEY: HeaderName = HeaderName::from_static(names::IDEMPOTENCY_KEY);
static REFUSAL: HeaderName = HeaderName::from_static(names::IDEMPOTENCY);
static REPLAYED: HeaderName = HeaderName::from_static(names::IDEMPOTENT_REPLAYED);

/// The refusals, by their names in the header [`names::IDEMPOTENCY`] and in metrics.
static REFUSALS: [(&str, &Entry); 7] = [
    ("invalid", &catalogue::IDEMPOTENCY_KEY),
    ("in-progress", &catalogue::IDEMPOTENCY_IN_PROGRESS),
    ("mismatch", &catalogue::IDEMPOTENCY_MISMATCH),
    ("undone", &catalogue::IDEMPOTENCY_UNDONE),
    ("interrupted", &catalogue::IDEMPOTENCY_INTERRUPTED),
    ("not-stored", &catalogue::IDEMPOTENCY_NOT_STORED),
    ("store-failed", &catalogue::IDEMPOTENCY_STORE),
];

/// The tasks of the requests with keys.
#[derive(Default)]
struct Tasks {
    running: Drain,
    /// Cancelled when the runtime stops.
    closing: CancellationToken,
}

pub(crate) fn open(host: &Host, space: &Space) {
    host.part().get_or_init(|| Keys::new(space.clone()));
}

pub(crate) async fn finish(host: &Host) {
    if let Some(Tasks { running, closing }) = host.part().get() {
        closing.cancel();
        running.finish(&*host.world, FINISHED_WITHIN).await;
    }
}

/// Calls `with` with the app's settings, if it checks keys.
fn with_settings<T>(host: &Host, with: impl FnOnce(&Idempotency) -> T) -> Option<T> {
    static DEFAULT: Idempotency = Idempotency::DEFAULT;
    let by_flag = host.settings.idempotency_keys.then_some(&DEFAULT);
    host.configuration.load().idempotency.as_ref().or(by_flag).map(with)
}

/// Runs `work` in a task of its own, and waits for its result; `None` if the runtime stops first.
async fn in_task<T: Send + 'static>(
    host: &Host,
    work: impl Future<Output = T> + Send + 'static,
) -> Option<T> {
    let Tasks { running, .. } = host.part().get_or_init(Tasks::default);
    let (sender, result) = oneshot::channel();
    running.spawn(&*host.world, "request with a key", async { drop(sender.send(work.await)) });
    result.await.ok()
}

/// Why a header has no valid idempotency key.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BadKey {
    /// The header with this name has so many bytes, which is too many.
    #[error("{0} has {1} bytes")]
    TooLong(String, usize),
    /// The header with this name has two different values.
    #[error("{0} is given twice")]
    Ambiguous(String),
}

/// The key in the header `name`, without the quotes of a structured field; `None` if there is none.
///
/// # Errors
/// Why it is no valid key.
pub fn key_in<'a>(headers: &'a HeaderMap, name: &str) -> Result<Option<&'a [u8]>, BadKey> {
    let bare = |value: &'a HeaderValue| match value.as_bytes().trim_ascii() {
        [b'"', quoted @ .., b'"'] => quoted,
        bare => bare,
    };
    let mut keys = headers.get_all(name).into_iter().map(bare).filter(|key| !key.is_empty());
    match keys.next() {
        Some(key) if key.len() > KEY_BYTES_MAX => Err(BadKey::TooLong(name.to_owned(), key.len())),
        Some(key) if keys.any(|other| other != key) => Err(BadKey::Ambiguous(name.to_owned())),
        key => Ok(key),
    }
}

/// A hash of 128 bits of a list of byte strings.
pub fn digest<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> Bytes {
    let mut context = Context::new(&SHA256);
    for part in parts {
        context.update(&(part.len() as u64).to_be_bytes());
        context.update(part);
    }
    Bytes::copy_from_slice(&context.finish().as_ref()[..DIGEST_BYTES])
}

/// Where `app` has the entry with this hash.
fn entry_key(app: &StorageName, hash: &[u8]) -> Bytes {
    [&ENTRIES.key(&(app.clone(),)), hash].concat().into()
}

/// The request with the key in `headers`, from the caller that `scope` names; `None` if it has no key.
fn request(
    host: &Host,
    settings: &Idempotency,
    headers: &HeaderMap,
    scope: &[&[u8]],
    fingerprint: Bytes,
) -> Result<Option<Request>, Fault> {
    let entry = |name| {
        let key = key_in(headers, name)
            .map_err(|why| refusal(host, &catalogue::IDEMPOTENCY_KEY, why.to_string()))?;
        Ok::<_, Fault>(key.map(|key| {
            entry_key(&host.storage_name(), &digest(scope.iter().copied().chain([key])))
        }))
    };
    let Some(key) = entry(names::IDEMPOTENCY_KEY)? else { return Ok(None) };
    let undoes = entry(names::COMPENSATES)?.filter(|undone| *undone != key);
    let Idempotency { lifetime, repeats_interrupted, .. } = *settings;
    Ok(Some(Request { key, fingerprint, lifetime, repeats_interrupted, undoes }))
}

fn keys(host: &Host) -> Result<&Keys, Fault> {
    let missing =
        || store_fault(host, &StoreFault::Unavailable("this runtime has none".to_owned()));
    host.part().get().ok_or_else(missing)
}

/// The stored response, or why there is none to give.
fn stored(host: &Host, key_state: Known) -> Result<Bytes, Fault> {
    let (entry, why) = match key_state {
        Known::Answered(response) => return Ok(response),
        Known::UnderWay => (
            &catalogue::IDEMPOTENCY_IN_PROGRESS,
            "the first request with this idempotency key, or the one that it undoes, is in progress",
        ),
        Known::Different => (
            &catalogue::IDEMPOTENCY_MISMATCH,
            "this idempotency key was used with another method, path, query or body",
        ),
        Known::Interrupted => (
            &catalogue::IDEMPOTENCY_INTERRUPTED,
            "the first request with this idempotency key was interrupted, and its outcome is unknown",
        ),
        Known::Undone => (
            &catalogue::IDEMPOTENCY_UNDONE,
            "the request with this idempotency key has been compensated",
        ),
    };
    Err(refusal(host, entry, why.to_owned()))
}

fn store_fault(host: &Host, fault: &StoreFault) -> Fault {
    let message = format!("the idempotency key cannot be checked, so nothing was done: {fault}");
    let refused = refusal(host, &catalogue::IDEMPOTENCY_STORE, message);
    // After any other fault too, nothing was done, which the statuses of the store would not say.
    if fault.is_throttled() { refused.of_store(fault) } else { refused }
}

/// Counts a refusal, and makes its error.
fn refusal(host: &Host, entry: &'static Entry, message: String) -> Fault {
    let name = REFUSALS.iter().find(|(_, listed)| *listed == entry).map_or("", |(name, _)| name);
    host.metrics.keyed(name);
    named_refusal(name, entry, message)
}

fn named_refusal(name: &'static str, entry: &'static Entry, message: String) -> Fault {
    let mut headers = vec![(REFUSAL.clone(), HeaderValue::from_static(name))];
    if entry.http == 500 {
        headers.push((outrigger_calls::RETRY, HeaderValue::from_static("no")));
    }
    let fault = Fault::new(entry, message).headers(headers).with_effect(Effect::Nothing);
    if matches!(entry.http, 409 | 503) { fault.retry_after(Duration::from_secs(1)) } else { fault }
}

/// The refusal that another runtime has sent as a gRPC status with these headers, so that HTTP gives it its own status.
pub(crate) fn relayed(headers: &HeaderMap, message: &str) -> Option<Fault> {
    let refusal_name = headers.get(&REFUSAL)?;
    let (name, entry) = REFUSALS.iter().find(|(name, _)| refusal_name == name)?;
    let refusal = named_refusal(name, entry, String::new()).worded(message);
    let asks_again = headers.contains_key(http::header::RETRY_AFTER);
    Some(if asks_again { refusal.retry_after(Duration::from_secs(1)) } else { refusal })
}

/// A refusal as text, for a protocol between runtimes whose errors have no codes.
#[must_use]
pub fn refusal_text(refusal: &Fault) -> String {
    format!("{}: {}", refusal.code(), refusal.message())
}

/// The refusal that [`refusal_text`] has written; `None` for any other text.
#[must_use]
pub fn refusal_in(text: &str) -> Option<Fault> {
    let (code, message) = text.split_once(": ")?;
    let (name, entry) = REFUSALS.iter().find(|(_, entry)| entry.code == code)?;
    Some(named_refusal(name, entry, String::new()).worded(message))
}

#[cfg(test)]
#[test]
fn a_key_is_read_with_or_without_quotes_and_has_limits() {
    let read = |values: &[&str]| {
        let headers: HeaderMap =
            values.iter().map(|it| (KEY.clone(), it.parse().unwrap())).collect();
        key_in(&headers, KEY.as_str()).map(|key| key.map(<[u8]>::to_vec)).map_err(drop)
    };
    assert_eq!(read(&["\"a b\"", " a b"]), Ok(Some(b"a b".to_vec())));
    assert_eq!([read(&[]), read(&[""]), read(&["\"\""])], [Ok(None), Ok(None), Ok(None)]);
    assert_eq!([read(&["a", "b"]), read(&[&"x".repeat(256)])], [Err(()), Err(())]);
}
