//! Encryption and decryption shared by HTTP and gRPC: looks up the key under the component's resiliency policy, with
//! metrics.

use crate::{Cipher, CryptoError, Head, Key, Keys, Segments, Wrapping, api::codes, metrics, seal};
use bytes::Bytes;
use outrigger_kernel::Deadline;
use outrigger_resilience::Class;
use outrigger_server::{
    Component, Host,
    errors::{Fault, catalogue},
    names,
    policies::{ComponentPolicy, given_up},
};
use std::{fmt, sync::Arc};

/// A cryptography component: a named source of keys.
pub struct CryptoComponent {
    /// The component's name.
    pub name: Arc<str>,
    /// The keys.
    pub keys: Arc<dyn Keys>,
    /// `components.<name>.outbound` of the resiliency resources.
    pub outbound: ComponentPolicy,
}

impl Component for CryptoComponent {
    fn keep(&mut self, old: &Self) {
        self.outbound = self.outbound.with_state_of(&old.outbound);
    }

    fn outbound(&self) -> Option<&ComponentPolicy> {
        Some(&self.outbound)
    }
}

impl fmt::Debug for CryptoComponent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "CryptoComponent({})", self.name)
    }
}

/// The options of an encryption; an empty string means not set.
pub(super) struct Encryption<'a> {
    pub(super) key: &'a str,
    pub(super) wrapping: &'a str,
    pub(super) cipher: &'a str,
    /// Whether to leave the name of the decryption key out of the document.
    pub(super) omit_key: bool,
    /// The name of the decryption key, if it differs from `key`.
    pub(super) decryption_key: &'a str,
}

/// The component called `name`.
pub(super) fn find(host: &Host, name: &str) -> Result<Arc<CryptoComponent>, Fault> {
    let components = host.components.load();
    components.of::<CryptoComponent>().get(name).cloned().ok_or_else(|| {
        let why = components.why_left_out(name);
        if components.of::<CryptoComponent>().is_empty() && why.is_empty() {
            return Fault::new(&codes::CRYPTO_NOT_CONFIGURED, "crypto providers not configured");
        }
        let message = format!("crypto provider {name} not found{why}");
        Fault::new(&codes::CRYPTO_NOT_FOUND, message)
    })
}

/// The error for a request that lacks a required option.
pub(super) fn incomplete(what: &str) -> Fault {
    Fault::new(&catalogue::BAD_REQUEST, format!("invalid request: {what}"))
}

/// The error for a failed operation.
pub(super) fn failed(reason: &dyn fmt::Display) -> Fault {
    Fault::new(&codes::CRYPTO, format!("failed to perform operation: {reason}"))
}

impl CryptoComponent {
    /// Starts to encrypt a document. Returns its header, and the encryptor for the content.
    pub(super) async fn seal(
        &self,
        host: &Host,
        options: Encryption<'_>,
        deadline: Deadline,
    ) -> Result<(Bytes, Segments), Fault> {
        let wrapping = Wrapping::parse(options.wrapping).map_err(|error| failed(&error))?;
        let cipher = match options.cipher {
            "" => Some(Cipher::default()),
            name => Cipher::parse(name),
        };
        let cipher = cipher.ok_or_else(|| {
            failed(&format!("the cipher {:?} is not aes-gcm or chacha20-poly1305", options.cipher))
        })?;
        let named = match (options.omit_key, options.decryption_key) {
            (true, _) => "",
            (false, "") => options.key,
            (false, other) => other,
        };
        let key = self.key(host, options.key, deadline).await?.map_err(|error| failed(&error))?;
        let sealed = seal(names::ENCRYPTED_DOCUMENT, &key, wrapping, cipher, named);
        sealed.map_err(|error| failed(&error))
    }

    /// Starts to decrypt a document with `key`, or, if that is empty, with the key that its header names.
    pub(super) async fn open(
        &self,
        host: &Host,
        head: Head,
        key: &str,
        deadline: Deadline,
    ) -> Result<Segments, Fault> {
        let name = if key.is_empty() { head.key_name.clone() } else { key.to_owned() };
        if name.is_empty() {
            let reason =
                "document's manifest does not contain a key name, and no key name was provided";
            return Err(failed(&reason));
        }
        let key = self.key(host, &name, deadline).await?;
        if let Err(reason) = &key {
            // Only logged, so that the sender of a document does not learn which keys exist.
            tracing::warn!(component = %self.name, key = name, %reason, "a document names a key that cannot be used");
        }
        head.open(key.ok().as_ref()).map_err(|error| failed(&error))
    }

    async fn key(
        &self,
        host: &Host,
        name: &str,
        deadline: Deadline,
    ) -> Result<Result<Key, CryptoError>, Fault> {
        let started = host.world.mono();
        let finding = |_| self.keys.find(name);
        let labels = ("Crypto", &*self.name);
        let outcome = self.outbound.run(host, labels, deadline, class, finding).await;
        let took = host.world.mono().since(started);
        let ok = matches!(outcome, Ok(Ok(_)));
        host.metrics.component_operation((metrics::OPERATIONS, &self.name), "crypto_op", ok, took);
        outcome.map_err(|gave_up| given_up(failed(&gave_up), &gave_up))
    }
}

fn class<T>(outcome: &Result<T, CryptoError>) -> Class {
    if outcome.is_ok() { Class::Success } else { Class::Failure }
}
