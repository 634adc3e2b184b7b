//! [`OutboxCipher`]: encrypts the events that wait in an embedded outbox, with the keys of its store.

use crate::Encryption;
use bytes::Bytes;
use outrigger_events::{Cipher, CipherError};

pub(super) struct OutboxCipher {
    pub(super) keys: Encryption,
    /// Without this, it still decrypts what other runtimes have stored.
    pub(super) encrypts: bool,
}

impl Cipher for OutboxCipher {
    fn encrypt(&self, plain: &[u8]) -> Result<Option<Bytes>, CipherError> {
        match &self.keys.primary {
            Some(key) if self.encrypts => Ok(Some(crate::encryption::encrypted(key, plain)?)),
            _ => Ok(None),
        }
    }

    fn decrypt(&self, stored: &[u8]) -> Result<Bytes, CipherError> {
        Ok(self.keys.decrypt_bytes(stored)?)
    }
}
