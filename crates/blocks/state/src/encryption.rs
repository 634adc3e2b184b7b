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
use aws_lc_rs::aead::{
    AES_128_GCM, AES_192_GCM, AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey,
};
use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use std::{fmt, sync::Arc};

const SEPARATOR: &str = "||";
const TAG_BYTES: usize = 16;
const KEY_NAME_BYTES_MAX: usize = 512;
/// In the key space, what stands before the content type of an encrypted value.
const MARK: &str = "application/vnd.outrigger.encrypted;";

/// A named AES key. Its `Debug` form shows only the name.
#[derive(Clone)]
pub struct EncryptionKey {
    name: Arc<str>,
    cipher: Arc<LessSafeKey>,
}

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

impl EncryptionKey {
    /// The key of 128, 192 or 256 bits in `hex`. `None` for any other text, or a name of more than 512 bytes.
    #[must_use]
    pub fn from_hex(name: &str, hex: &str) -> Option<Self> {
        let algorithm = match hex.len() {
            _ if name.len() > KEY_NAME_BYTES_MAX => return None,
            32 => &AES_128_GCM,
            48 => &AES_192_GCM,
            64 => &AES_256_GCM,
            _ => return None,
        };
        let digit = |byte: u8| char::from(byte).to_digit(16);
        let byte = |pair: &[u8]| u8::try_from(digit(pair[0])? * 16 + digit(pair[1])?).ok();
        let bytes: Vec<u8> = hex.as_bytes().chunks_exact(2).map(byte).collect::<Option<_>>()?;
        let cipher = LessSafeKey::new(UnboundKey::new(algorithm, &bytes).ok()?);
        Some(Self { name: name.into(), cipher: Arc::new(cipher) })
    }

    pub(crate) fn encrypt(&self, plain: &[u8]) -> Option<Bytes> {
        // Not from the `World`, whose numbers can be predicted and, under a seed, repeat.
        let mut nonce = [0; NONCE_LEN];
        aws_lc_rs::rand::fill(&mut nonce).ok()?;
        let mut sealed = Vec::with_capacity(NONCE_LEN + plain.len() + TAG_BYTES);
        sealed.extend_from_slice(&nonce);
        sealed.extend_from_slice(plain);
        let (nonce, content) = (Nonce::assume_unique_for_key(nonce), &mut sealed[NONCE_LEN..]);
        let tag = self.cipher.seal_in_place_separate_tag(nonce, Aad::empty(), content).ok()?;
        sealed.extend_from_slice(tag.as_ref());
        Some((STANDARD.encode(sealed) + SEPARATOR + &self.name).into())
    }

    fn decrypt(&self, sealed: &[u8]) -> Option<Bytes> {
        let (nonce, content) = sealed.split_first_chunk()?;
        let (nonce, mut content) = (Nonce::assume_unique_for_key(*nonce), content.to_vec());
        let length = self.cipher.open_in_place(nonce, Aad::empty(), &mut content).ok()?.len();
        content.truncate(length);
        Some(content.into())
    }

    /// Whether `data` ends as the values of this key do.
    fn is_named_by(&self, data: &[u8]) -> bool {
        let rest = data.strip_suffix(self.name.as_bytes());
        rest.is_some_and(|rest| rest.ends_with(SEPARATOR.as_bytes()))
    }
}

impl fmt::Debug for EncryptionKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "EncryptionKey({})", self.name)
    }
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
            *data = key.encrypt(data).ok_or(EncryptionError::Failed)?;
            if self.is_external {
                // The system would parse a value of that type. It is also the type of a value that has none.
                content_type.take_if(|it| it.to_ascii_lowercase().starts_with("application/json"));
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
        let content_type = item.content_type.as_deref().map(|it| it.trim_start_matches(MARK));
        let content_type = content_type.filter(|it| !it.is_empty()).map(str::to_owned);
        Ok(Item { data, content_type, ..item })
    }

    /// Decrypts what is known to be encrypted.
    pub(crate) fn decrypt_bytes(&self, stored: &[u8]) -> Result<Bytes, EncryptionError> {
        let (sealed, name) = parse(stored).ok_or(EncryptionError::Damaged)?;
        // The tag says which key is right. Two keys can have one name, as two fields of one secret do.
        let named = || self.keys().filter(|key| *key.name == *name);
        let others = self.keys().filter(|key| *key.name != *name);
        let Some(data) = named().chain(others).find_map(|key| key.decrypt(&sealed)) else {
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
        is_encrypted && parse(&item.data).is_some_and(|(sealed, _)| key.decrypt(&sealed).is_some())
    }

    /// Whether only the secondary key decrypts `stored`.
    #[must_use]
    pub fn needs_secondary(&self, stored: &[u8]) -> bool {
        let Some((sealed, _)) = parse(stored) else { return false };
        let decrypts = |key: &EncryptionKey| key.decrypt(&sealed).is_some();
        !self.primary.as_ref().is_some_and(decrypts)
            && self.secondary.as_ref().is_some_and(decrypts)
    }

    fn keys(&self) -> impl Iterator<Item = &EncryptionKey> {
        self.primary.iter().chain(&self.secondary)
    }

    pub(crate) fn is_encrypted(&self, data: &[u8], content_type: Option<&str>) -> bool {
        content_type.is_some_and(|it| it.starts_with(MARK))
            || self.keys().any(|key| key.is_named_by(data))
            || self.keys().next().is_some() && split(data).is_some()
    }
}

/// The Base64 text and the key name of a value of the encrypted form. No JSON text has that form.
pub(crate) fn split(data: &[u8]) -> Option<(&[u8], &str)> {
    let is_base64 = |byte: &u8| byte.is_ascii_alphanumeric() || b"+/=".contains(byte);
    let (text, rest) = data.split_at(data.iter().position(|byte| !is_base64(byte))?);
    let name =
        rest.strip_prefix(SEPARATOR.as_bytes()).filter(|it| it.len() <= KEY_NAME_BYTES_MAX)?;
    // A hexadecimal digest is Base64 too. Ciphertext is hexadecimal less than once in 10^18 times.
    let has_form = text.len() % 4 == 0
        && text.len() >= (NONCE_LEN + TAG_BYTES).div_ceil(3) * 4
        && !text.iter().all(u8::is_ascii_hexdigit);
    has_form.then_some((text, str::from_utf8(name).ok()?))
}

/// The nonce, ciphertext and tag of an encrypted value, and the name of its key.
fn parse(data: &[u8]) -> Option<(Vec<u8>, &str)> {
    let (text, name) = split(data)?;
    Some((STANDARD.decode(text).ok()?, name))
}
