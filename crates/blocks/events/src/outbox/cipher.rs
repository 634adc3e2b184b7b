//! Encryption of the messages that wait in an outbox. Their broker gets them in plain text.

use crate::{error::PublishError, message::NewMessage};
use bytes::Bytes;
use std::error::Error;

/// The metadata entry of a message whose payload is encrypted.
pub(super) const ENCRYPTED: &str = "relay.encrypted";

/// Why a payload cannot be encrypted or decrypted.
pub type CipherError = Box<dyn Error + Send + Sync>;

/// The keys of a state store.
pub trait Cipher: Send + Sync {
    /// The stored form of a payload; `None` if that is the payload itself.
    ///
    /// # Errors
    /// If the cryptography library fails.
    fn encrypt(&self, plain: &[u8]) -> Result<Option<Bytes>, CipherError>;

    /// The inverse.
    ///
    /// # Errors
    /// If no key decrypts it.
    fn decrypt(&self, stored: &[u8]) -> Result<Bytes, CipherError>;
}

pub(super) fn encrypt(cipher: &dyn Cipher, message: &mut NewMessage) -> Result<(), PublishError> {
    let stored = cipher
        .encrypt(&message.data)
        .map_err(|error| PublishError::Unavailable(error.to_string()))?;
    if let Some(stored) = stored {
        message.data = stored;
        message.metadata.insert(ENCRYPTED.to_owned(), String::new());
    }
    Ok(())
}

pub(super) fn decrypt(
    cipher: Option<&dyn Cipher>,
    message: &mut NewMessage,
) -> Result<(), CipherError> {
    if message.metadata.remove(ENCRYPTED).is_some() {
        message.data = cipher.ok_or("the relay has no keys")?.decrypt(&message.data)?;
    }
    Ok(())
}
