//! [`EncryptionKey`]: a named AES key. Its ciphertext is a nonce of 12 bytes, the encrypted bytes, and a tag of 16 bytes.

use crate::{
    aes::{Cipher, random},
    public_key::{KeyPair, PublicKey},
};
use bytes::Bytes;
use std::{fmt, sync::Arc};

/// The longest name of a key.
pub const KEY_NAME_BYTES_MAX: usize = 512;

/// A named AES key. Its `Debug` form shows only the name.
#[derive(Clone)]
pub struct EncryptionKey {
    name: Arc<str>,
    cipher: Arc<Cipher>,
    pair: Arc<KeyPair>,
}

impl EncryptionKey {
    /// The key of 128, 192 or 256 bits in `hex`. `None` for any other text, or a name of more than 512 bytes.
    #[must_use]
    pub fn from_hex(name: &str, hex: &str) -> Option<Self> {
        Self::from_bytes(name, &crate::hex::decode(hex)?)
    }

    /// The same for a key of 16, 24 or 32 bytes.
    #[must_use]
    pub fn from_bytes(name: &str, bytes: &[u8]) -> Option<Self> {
        if name.len() > KEY_NAME_BYTES_MAX {
            return None;
        }
        Some(Self {
            name: name.into(),
            cipher: Arc::new(Cipher::new(bytes)?),
            pair: Arc::new(KeyPair::derived_from(bytes)?),
        })
    }

    /// Its name, which is usually that of its secret. Two keys can have the same.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The ciphertext of `plain`. `None` if the cryptography library fails, as when it gets no random bytes.
    #[must_use]
    pub fn seal(&self, plain: &[u8]) -> Option<Vec<u8>> {
        self.cipher.seal(plain)
    }

    /// The inverse of [`Self::seal`]. `None` if `sealed` is damaged, or of another key.
    #[must_use]
    pub fn open(&self, sealed: &[u8]) -> Option<Bytes> {
        self.cipher.open(sealed)
    }

    /// Its public key, which also identifies it.
    #[must_use]
    pub fn public_key(&self) -> PublicKey {
        self.pair.public
    }

    /// The inverse of [`PublicKey::seal`]. `None` if `sealed` is damaged, or for another key.
    #[must_use]
    pub fn open_from_public_key(&self, sealed: &[u8]) -> Option<Bytes> {
        self.pair.open(sealed)
    }
}

impl fmt::Debug for EncryptionKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "EncryptionKey({})", self.name)
    }
}

/// The bytes of a new key of 256 bits. `None` if the system has no random bytes.
#[must_use]
pub fn random_key_bytes() -> Option<[u8; 32]> {
    random()
}
