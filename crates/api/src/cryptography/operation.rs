//! Encryption and decryption shared by HTTP and gRPC: looks up the key under the component's resiliency policy, with
//! metrics.

use crate::{
    errors::{Fault, catalogue},
    host::Host,
    metrics::ComponentKind,
    names,
    policies::{ComponentPolicy, given_up},
};
use bytes::Bytes;
use outrigger_cryptography::{Cipher, CryptoError, Head, Key, Keys, Segments, Wrapping, seal};
use outrigger_kernel::Deadline;
use outrigger_resilience::Class;
use std::{fmt, sync::Arc};

/// A source of keys.
pub struct CryptoComponent {
    /// The component's name.
    pub name: Arc<str>,
    /// The keys.
    pub keys: Arc<dyn Keys>,
    /// `components.<name>.outbound` of the resiliency resources.
    pub outbound: ComponentPolicy,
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
    /// Whether the document does not say which key decrypts it.
    pub(super) omit_key: bool,
    /// The key that it names, where that is another one.
    pub(super) decryption_key: &'a str,
}

/// The source called `name`.
pub(super) fn find(host: &Host, name: &str) -> Result<Arc<CryptoComponent>, Fault> {
    let components = host.components.load();
    components.crypto.get(name).cloned().ok_or_else(|| {
        let why = components.why_left_out(name);
        if components.crypto.is_empty() && why.is_empty() {
            return Fault::new(
                &catalogue::CRYPTO_NOT_CONFIGURED,
                "crypto providers not configured",
            );
        }
        let message = format!("crypto provider {name} not found{why}");
        Fault::new(&catalogue::CRYPTO_NOT_FOUND, message)
    })
}

/// The error for a request that lacks a required option.
pub(super) fn incomplete(what: &str) -> Fault {
    Fault::new(&catalogue::BAD_REQUEST, format!("invalid request: {what}"))
}

/// Why an operation failed.
pub(super) fn failed(reason: &dyn fmt::Display) -> Fault {
    Fault::new(&catalogue::CRYPTO, format!("failed to perform operation: {reason}"))
}

impl CryptoComponent {
    /// Begins to encrypt a document: its head, and what encrypts the rest.
    pub(super) async fn seal(
        &self,
        host: &Host,
        asked: Encryption<'_>,
        deadline: Deadline,
    ) -> Result<(Bytes, Segments), Fault> {
        let wrapping = Wrapping::parse(asked.wrapping).map_err(|error| failed(&error))?;
        let cipher = match asked.cipher {
            "" => Some(Cipher::default()),
            name => Cipher::parse(name),
        };
        let cipher = cipher.ok_or_else(|| {
            failed(&format!("the cipher {:?} is not aes-gcm or chacha20-poly1305", asked.cipher))
        })?;
        let named = match (asked.omit_key, asked.decryption_key) {
            (true, _) => "",
            (false, "") => asked.key,
            (false, other) => other,
        };
        let key = self.key(host, asked.key, deadline).await?.map_err(|error| failed(&error))?;
        let sealed = seal(names::ENCRYPTED_DOCUMENT, &key, wrapping, cipher, named);
        sealed.map_err(|error| failed(&error))
    }

    /// Begins to decrypt a document with the key that it names, or with `key` where that is not empty.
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
            // The sender of a document does not learn which keys there are.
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
        let place = ("Crypto", &*self.name);
        let found = self.outbound.run(host, place, deadline, class, finding).await;
        let took = host.world.mono().since(started);
        let ok = matches!(found, Ok(Ok(_)));
        host.metrics.component_operation(
            (ComponentKind::Crypto, &self.name),
            "crypto_op",
            ok,
            took,
        );
        found.map_err(|gave_up| given_up(failed(&gave_up), &gave_up))
    }
}

fn class<T>(found: &Result<T, CryptoError>) -> Class {
    if found.is_ok() { Class::Success } else { Class::Failure }
}
