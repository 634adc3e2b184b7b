//! The inbox id of a call with a key. Its handler gives it to a transaction of state, which so has the key and the effect in one commit.
//!
//! The id names the entry of the key. So it differs between callers that choose the same key, and the commit can be refused if a
//! handler has outlived its call and the call has been compensated or answered meanwhile.

use super::{DIGEST_BYTES, entry_key, keys, refusal, store_fault, with_settings};
use crate::{
    Host,
    errors::{Fault, catalogue},
};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use bytes::Bytes;
use http::HeaderValue;
use outrigger_calls::header_value;
use outrigger_kernel::BoxFuture;
use outrigger_keyspace::Space;
use outrigger_work::idempotency::Receipt;
use std::{sync::OnceLock, time::Duration};

const PREFIX: &str = "outrigger-call-";

/// The id also has the `meaning` of the request, since a key that has expired may be used for another one.
pub(super) fn id_of(entry: &[u8], meaning: &[u8]) -> HeaderValue {
    let hash = &entry[entry.len() - DIGEST_BYTES..];
    let id = format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode([hash, meaning].concat()));
    header_value(id).expect("Base64 is valid in a header")
}

/// The call that an inbox id names.
#[derive(Debug)]
pub struct InboxCall {
    entry: Bytes,
}

impl InboxCall {
    /// `None` for an id of the app's own.
    #[must_use]
    pub fn named_by(host: &Host, id: &str) -> Option<Self> {
        let decoded = URL_SAFE_NO_PAD.decode(id.strip_prefix(PREFIX)?).ok()?;
        Some(Self { entry: entry_key(&host.storage_name(), decoded.get(..DIGEST_BYTES)?) })
    }

    /// For how long the call can be retried, and its id must be remembered at least.
    #[must_use]
    pub fn lifetime(host: &Host) -> Duration {
        with_settings(host, |settings| settings.lifetime).unwrap_or_default()
    }

    /// Runs `change` unless the call is over. If that is a commit in `space`, it finds a receipt in `slot` that checks this again.
    ///
    /// # Errors
    /// If the call is over, or `change` fails.
    pub async fn while_open(
        self,
        host: &Host,
        (space, slot): (Option<&Space>, &OnceLock<Receipt>),
        change: BoxFuture<'_, Result<(), Fault>>,
    ) -> Result<(), Fault> {
        let keys = keys(host)?;
        if keys.is_open(&self.entry).await.map_err(|fault| store_fault(host, &fault))? {
            let receipt = space.and_then(|space| keys.while_open(space, self.entry));
            if let Some(receipt) = &receipt {
                drop(slot.set(receipt.clone()));
            }
            let result = change.await;
            if receipt.is_none_or(|receipt| !receipt.is_taken()) {
                return result;
            }
        }
        let why = "the call of this inbox id has been compensated or has its response, so nothing was changed";
        Err(refusal(host, &catalogue::IDEMPOTENCY_UNDONE, why.to_owned()))
    }
}
