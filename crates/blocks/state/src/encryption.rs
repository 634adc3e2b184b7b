//! Encryption of state values with AES-GCM, above any store.
//!
//! ```text
//!   stored value = base64(nonce of 12 bytes ++ ciphertext ++ tag of 16 bytes) ++ "||" ++ name of the key
//! ```
//!
//! The format is shared with other runtimes, so it has no room for a mark of ours: in an external store, a value is
//! known to be encrypted by its form alone, and only by a component that has a key. In the key space its content type says
//! so too. There, a store without keys can hold any bytes, and still never returns ciphertext as a value.

use crate::{Change, Item, Set};
use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
pub use outrigger_cipher::EncryptionKey;
use outrigger_cipher::{KEY_NAME_BYTES_MAX, OVERHEAD_BYTES};

const SEPARATOR: &str = "||";
/// In the key space, what stands before the content type of an encrypted value.
const MARK: &str = "application/vnd.outrigger.encrypted;";

/// How the values of one store are encrypted. The default is that of an embedded store without keys.
#[derive(Clone, Debug, Default)]
pub struct Encryption {
    /// Encrypts and decrypts. Without it, values are stored as they are.
    pub primary: Option<EncryptionKey>,
    /// Only decrypts.
    pub secondary: Option<EncryptionKey>,
    /// Whether the store is another system's.
    pub is_external: bool,
}

/// Why a value could not be encrypted or decrypted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EncryptionError {
    /// None of the store's keys has the value's key name, or decrypts it.
    #[error("it is encrypted with the key {0:?}, which the store's component does not have")]
    MissingKey(String),
    /// A key has the value's key name, and does not decrypt it.
    #[error("it is damaged, or was encrypted with a key {0:?} other than the component's")]
    WrongKey(String),
    /// The value is marked as encrypted, or ends in the name of a key, and does not have the form.
    #[error("it is encrypted and damaged")]
    Damaged,
    /// A value that is to be stored unencrypted could not be read again.
    #[error("a value has the form of an encrypted one, and the store has no primary key")]
    Ambiguous,
    /// The cryptography library failed, as when it gets no random bytes.
    #[error("a value could not be encrypted")]
    Failed,
}

/// The stored form of `plain`.
pub(crate) fn encrypted(key: &EncryptionKey, plain: &[u8]) -> Result<Bytes, EncryptionError> {
    let sealed = key.seal(plain).ok_or(EncryptionError::Failed)?;
    Ok((STANDARD.encode(sealed) + SEPARATOR + key.name()).into())
}

/// Whether `data` ends as the values of `key` do.
fn names_key(data: &[u8], key: &EncryptionKey) -> bool {
    let rest = data.strip_suffix(key.name().as_bytes());
    rest.is_some_and(|rest| rest.ends_with(SEPARATOR.as_bytes()))
}

impl Encryption {
    /// Turns the values that `changes` set into their stored form.
    ///
    /// # Errors
    /// [`EncryptionError::Ambiguous`] and [`EncryptionError::Failed`].
    pub fn encrypt(&self, changes: &mut [Change]) -> Result<(), EncryptionError> {
        for change in changes {
            let Change::Set(Set { data, content_type, .. }) = change else { continue };
            let Some(key) = &self.primary else {
                if self.is_encrypted(data, content_type.as_deref()) {
                    return Err(EncryptionError::Ambiguous);
                }
                continue;
            };
            *data = encrypted(key, data)?;
            if self.is_external {
                // The system would parse a value of that type. It is also the type of a value that has none.
                content_type
                    .take_if(|text| text.to_ascii_lowercase().starts_with("application/json"));
            } else {
                content_type.get_or_insert_default().insert_str(0, MARK);
            }
        }
        Ok(())
    }

    /// The item as it was written. One that was stored unencrypted is returned as it is.
    ///
    /// # Errors
    /// When it is encrypted, and no key decrypts it.
    pub fn decrypt(&self, item: Item) -> Result<Item, EncryptionError> {
        if !self.is_encrypted(&item.data, item.content_type.as_deref()) {
            return Ok(item);
        }
        let data = self.decrypt_bytes(&item.data)?;
        let content_type = item.content_type.as_deref().map(|text| text.trim_start_matches(MARK));
        let content_type = content_type.filter(|text| !text.is_empty()).map(str::to_owned);
        Ok(Item { data, content_type, ..item })
    }

    /// Decrypts what is known to be encrypted.
    pub(crate) fn decrypt_bytes(&self, stored: &[u8]) -> Result<Bytes, EncryptionError> {
        let (sealed, name) = parse(stored).ok_or(EncryptionError::Damaged)?;
        // The tag says which key is right. Two keys can have one name, as two fields of one secret do.
        let named = || self.keys().filter(|key| key.name() == name);
        let others = self.keys().filter(|key| key.name() != name);
        let Some(data) = named().chain(others).find_map(|key| key.open(&sealed)) else {
            return Err(match named().next() {
                Some(_) => EncryptionError::WrongKey(name.to_owned()),
                None => EncryptionError::MissingKey(name.to_owned()),
            });
        };
        Ok(data)
    }

    /// Whether `item` is stored as a write would store it: encrypted with the primary key, or without one unencrypted.
    #[must_use]
    pub fn is_current(&self, item: &Item) -> bool {
        let is_encrypted = self.is_encrypted(&item.data, item.content_type.as_deref());
        let Some(key) = &self.primary else { return !is_encrypted };
        is_encrypted && parse(&item.data).is_some_and(|(sealed, _)| key.open(&sealed).is_some())
    }

    /// Whether only the secondary key decrypts `stored`.
    #[must_use]
    pub fn needs_secondary(&self, stored: &[u8]) -> bool {
        let Some((sealed, _)) = parse(stored) else { return false };
        let decrypts = |key: &EncryptionKey| key.open(&sealed).is_some();
        !self.primary.as_ref().is_some_and(decrypts)
            && self.secondary.as_ref().is_some_and(decrypts)
    }

    fn keys(&self) -> impl Iterator<Item = &EncryptionKey> {
        self.primary.iter().chain(&self.secondary)
    }

    pub(crate) fn is_encrypted(&self, data: &[u8], content_type: Option<&str>) -> bool {
        content_type.is_some_and(|text| text.starts_with(MARK))
            || self.keys().any(|key| names_key(data, key))
            || self.keys().next().is_some() && split(data).is_some()
    }
}

/// The Base64 text and the key name of a value of the encrypted form. No JSON text has that form.
pub(crate) fn split(data: &[u8]) -> Option<(&[u8], &str)> {
    let is_base64 = |byte: &u8| byte.is_ascii_alphanumeric() || b"+/=".contains(byte);
    let (text, rest) = data.split_at(data.iter().position(|byte| !is_base64(byte))?);
    let name =
        rest.strip_prefix(SEPARATOR.as_bytes()).filter(|name| name.len() <= KEY_NAME_BYTES_MAX)?;
    // A hexadecimal digest is Base64 too. Ciphertext is hexadecimal less than once in 10^18 times.
    let has_form = text.len() % 4 == 0
        && text.len() >= OVERHEAD_BYTES.div_ceil(3) * 4
        && !text.iter().all(u8::is_ascii_hexdigit);
    has_form.then_some((text, str::from_utf8(name).ok()?))
}

/// The nonce, ciphertext and tag of an encrypted value, and the name of its key.
fn parse(data: &[u8]) -> Option<(Vec<u8>, &str)> {
    let (text, name) = split(data)?;
    Some((STANDARD.decode(text).ok()?, name))
}
