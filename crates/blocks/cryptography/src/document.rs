//! The format of an encrypted document: a header of three text lines, then authenticated segments.
//!
//! ```text
//!   NAME OF THE FORMAT
//!   {"k":"key","kw":1,"wfk":"...","cph":1,"np":"..."}     the manifest
//!   BASE64                                                HMAC-SHA-256 of the lines above
//!   segment 0, segment 1, ...                             64 KiB each, the last one may be shorter, and a tag of 16 bytes
//! ```
//!
//! | key | derived from the data key by HKDF-SHA-256 with |
//! |---|---|
//! | of the header | info `header` |
//! | of the segments | info `payload`, salt `np` |
//!
//! The nonce of a segment is `np`, its number in 4 bytes, and 1 for the last segment, else 0. So reordering is
//! detected, and so is truncation between two segments. A document that is truncated right after the header reads as
//! empty: the format has no other way to write an empty document.

use crate::{CryptoError, Key, Wrapping};
use aws_lc_rs::{
    aead::{AES_256_GCM, Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey},
    hkdf::{HKDF_SHA256, Salt},
    hmac, rand,
};
use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::{Buf, Bytes, BytesMut};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The plaintext size of a segment, and the maximum size of a header.
const SEGMENT_BYTES: usize = 64 * 1024;
/// The size of the authentication tag of each segment.
const TAG_BYTES: usize = 16;
/// The random part of every nonce.
const PREFIX_BYTES: usize = 7;
const KEY_BYTES: usize = 32;

/// How the segments are encrypted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Cipher {
    /// AES-256 in Galois/Counter Mode.
    #[default]
    AesGcm,
    /// ChaCha20 with Poly1305.
    ChaCha20Poly1305,
}

impl Cipher {
    /// The cipher called `name`, in any case.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        match name.to_ascii_lowercase().as_str() {
            "aes-gcm" => Some(Self::AesGcm),
            "chacha20-poly1305" => Some(Self::ChaCha20Poly1305),
            _ => None,
        }
    }
}

/// The second line of a header. The format defines the names and numbers.
#[derive(Deserialize, Serialize)]
struct Manifest {
    #[serde(default, rename = "k", skip_serializing_if = "String::is_empty")]
    key: String,
    #[serde(rename = "kw")]
    wrapping: u8,
    #[serde(rename = "wfk")]
    wrapped_key: String,
    #[serde(rename = "cph")]
    cipher: u8,
    #[serde(rename = "np")]
    prefix: String,
}

/// Starts a document in the format `name`, whose data key is wrapped by `key`. `key_name` is recorded as the name of
/// the decryption key, unless it is empty. Returns the header, and the encryptor for the content.
///
/// # Errors
/// When `key` cannot wrap the data key.
pub fn seal(
    name: &str,
    key: &Key,
    wrapping: Wrapping,
    cipher: Cipher,
    key_name: &str,
) -> Result<(Bytes, Segments), CryptoError> {
    let mut data_key = [0; KEY_BYTES];
    let mut prefix = [0; PREFIX_BYTES];
    rand::fill(&mut data_key)
        .and_then(|()| rand::fill(&mut prefix))
        .map_err(|_| CryptoError::Cipher)?;

    let manifest = Manifest {
        key: key_name.to_owned(),
        wrapping: wrapping.number(),
        wrapped_key: STANDARD.encode(key.wrap(wrapping, &data_key)?),
        cipher: match cipher {
            Cipher::AesGcm => 1,
            Cipher::ChaCha20Poly1305 => 2,
        },
        prefix: STANDARD.encode(prefix),
    };

    let manifest = serde_json::to_string(&manifest).map_err(|_| CryptoError::Cipher)?;
    let mut head = format!("{name}\n{manifest}\n");
    let signature = hmac::sign(&head_key(&data_key)?, head.as_bytes());
    head.push_str(&STANDARD.encode(signature));
    head.push('\n');
    if head.len() > SEGMENT_BYTES {
        return Err(CryptoError::Head("the key's name is too long"));
    }
    Ok((head.into(), Segments::new(&data_key, prefix, cipher, Direction::Encrypt)?))
}

/// The header of an encrypted document, not yet authenticated.
pub struct Head {
    /// The name of the decryption key; empty if the document has none.
    pub key_name: String,
    /// The algorithm that wraps the data key.
    pub wrapping: Wrapping,
    wrapped_key: Vec<u8>,
    cipher: Cipher,
    prefix: [u8; PREFIX_BYTES],
    /// The bytes that the signature covers.
    signed: Bytes,
    signature: Vec<u8>,
}

impl Head {
    /// Removes the header of a document in the format `name` from the start of `content`. Returns `None` while it is
    /// incomplete.
    ///
    /// # Errors
    /// [`CryptoError::Head`] if the header is invalid.
    pub fn take(name: &str, content: &mut BytesMut) -> Result<Option<Self>, CryptoError> {
        let start = &content[..content.len().min(name.len())];
        if !name.as_bytes().starts_with(start) {
            return Err(CryptoError::Head("unsupported scheme"));
        }

        let mut ends = content.iter().enumerate().filter(|(_, byte)| **byte == b'\n');
        let mut end = || ends.next().map(|(at, _)| at);
        let (Some(first), Some(second), Some(third)) = (end(), end(), end()) else {
            let is_too_long = content.len() >= SEGMENT_BYTES;
            return if is_too_long { Err(CryptoError::Head("it has no end")) } else { Ok(None) };
        };
        if first != name.len() || third >= SEGMENT_BYTES {
            return Err(CryptoError::Head("unsupported scheme"));
        }

        let head = content.split_to(third + 1).freeze();
        let wrong = CryptoError::Head("invalid manifest");
        let manifest: Manifest =
            serde_json::from_slice(&head[first + 1..second]).map_err(|_| wrong.clone())?;
        let bytes = |text: &[u8]| STANDARD.decode(text).map_err(|_| wrong.clone());
        Ok(Some(Self {
            key_name: manifest.key,
            wrapping: Wrapping::numbered(manifest.wrapping)
                .ok_or(CryptoError::Head("its key is wrapped in a way that is not supported"))?,
            wrapped_key: bytes(manifest.wrapped_key.as_bytes())?,
            cipher: match manifest.cipher {
                1 => Cipher::AesGcm,
                2 => Cipher::ChaCha20Poly1305,
                _ => return Err(CryptoError::Head("its cipher is not supported")),
            },
            prefix: bytes(manifest.prefix.as_bytes())?.try_into().map_err(|_| wrong.clone())?,
            signature: bytes(&head[second + 1..third])?,
            signed: head.slice(..=second),
        }))
    }

    /// Verifies the header with the decryption key, and returns the decryptor. A missing key gives the same error as a
    /// wrong one, so that the sender of a document does not learn which keys exist.
    ///
    /// # Errors
    /// [`CryptoError::Signature`].
    pub fn open(self, key: Option<&Key>) -> Result<Segments, CryptoError> {
        let data_key = key.and_then(|key| key.unwrap(self.wrapping, &self.wrapped_key).ok());
        let data_key: Option<[u8; KEY_BYTES]> = data_key.and_then(|key| key.try_into().ok());
        // Verified also without a data key, so that both failures take the same time.
        let head_key = head_key(&data_key.unwrap_or_default())?;
        let is_signed = hmac::verify(&head_key, &self.signed, &self.signature).is_ok();
        match data_key {
            Some(data_key) if is_signed => {
                Segments::new(&data_key, self.prefix, self.cipher, Direction::Decrypt)
            }
            _ => Err(CryptoError::Signature),
        }
    }
}

impl fmt::Debug for Head {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Head(key {:?})", self.key_name)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Direction {
    Encrypt,
    Decrypt,
}

/// Encrypts or decrypts the content after the header, segment by segment.
pub struct Segments {
    key: LessSafeKey,
    prefix: [u8; PREFIX_BYTES],
    number: u32,
    /// Input that is not yet encrypted or decrypted.
    buffer: BytesMut,
    direction: Direction,
}

impl Segments {
    fn new(
        data_key: &[u8; KEY_BYTES],
        prefix: [u8; PREFIX_BYTES],
        cipher: Cipher,
        direction: Direction,
    ) -> Result<Self, CryptoError> {
        let algorithm = match cipher {
            Cipher::AesGcm => &AES_256_GCM,
            Cipher::ChaCha20Poly1305 => &CHACHA20_POLY1305,
        };
        let key = UnboundKey::new(algorithm, &derived(data_key, &prefix, b"payload")?);
        let key = LessSafeKey::new(key.map_err(|_| CryptoError::Cipher)?);
        Ok(Self { key, prefix, number: 0, buffer: BytesMut::new(), direction })
    }

    /// Appends input of any length.
    pub fn push(&mut self, piece: &[u8]) {
        self.buffer.extend_from_slice(piece);
    }

    /// The next segment, encrypted or decrypted; `None` until there is more input. A segment that may be the last is
    /// kept for [`Segments::finish`].
    ///
    /// # Errors
    /// [`CryptoError::Segment`] if the segment is not authentic.
    pub fn next_segment(&mut self) -> Result<Option<Bytes>, CryptoError> {
        let length =
            SEGMENT_BYTES + if self.direction == Direction::Decrypt { TAG_BYTES } else { 0 };
        if self.buffer.len() <= length {
            return Ok(None);
        }
        let segment = self.transform(length, false)?;
        self.number = self.number.checked_add(1).ok_or(CryptoError::TooLarge)?;
        Ok(Some(segment))
    }

    /// The last segment, once all input is pushed and [`Segments::next_segment`] returns `None`; `None` for an empty
    /// document.
    ///
    /// # Errors
    /// [`CryptoError::Segment`] if the segment is not authentic.
    pub fn finish(mut self) -> Result<Option<Bytes>, CryptoError> {
        match self.buffer.len() {
            0 => Ok(None),
            length => self.transform(length, true).map(Some),
        }
    }

    fn transform(&mut self, length: usize, is_last: bool) -> Result<Bytes, CryptoError> {
        let mut nonce = [0; 12];
        nonce[..PREFIX_BYTES].copy_from_slice(&self.prefix);
        nonce[PREFIX_BYTES..11].copy_from_slice(&self.number.to_be_bytes());
        nonce[11] = u8::from(is_last);

        let nonce = Nonce::assume_unique_for_key(nonce);
        let mut segment = BytesMut::with_capacity(length + TAG_BYTES);
        segment.extend_from_slice(&self.buffer[..length]);
        self.buffer.advance(length);
        if self.direction == Direction::Decrypt {
            let opened = self.key.open_in_place(nonce, Aad::empty(), &mut segment);
            let length = opened.map_err(|_| CryptoError::Segment(self.number))?.len();
            segment.truncate(length);
        } else {
            let sealed = self.key.seal_in_place_append_tag(nonce, Aad::empty(), &mut segment);
            sealed.map_err(|_| CryptoError::Cipher)?;
        }
        Ok(segment.freeze())
    }
}

impl fmt::Debug for Segments {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Segments({} done)", self.number)
    }
}

fn derived(data_key: &[u8], salt: &[u8], info: &[u8]) -> Result<[u8; KEY_BYTES], CryptoError> {
    let mut key = [0; KEY_BYTES];
    let extracted = Salt::new(HKDF_SHA256, salt).extract(data_key);
    let filled = extracted.expand(&[info], HKDF_SHA256).and_then(|derived| derived.fill(&mut key));
    filled.map(|()| key).map_err(|_| CryptoError::Cipher)
}

fn head_key(data_key: &[u8; KEY_BYTES]) -> Result<hmac::Key, CryptoError> {
    Ok(hmac::Key::new(hmac::HMAC_SHA256, &derived(data_key, &[], b"header")?))
}

#[cfg(test)]
mod tests {
    use super::{Cipher, CryptoError, Head, KEY_BYTES, PREFIX_BYTES, Wrapping, head_key, hmac};

    #[test]
    fn a_header_signed_with_a_data_key_of_zeros_needs_the_key_too() {
        let signature = hmac::sign(&head_key(&[0; KEY_BYTES]).unwrap(), b"header");
        let head = Head {
            key_name: "unknown".to_owned(),
            wrapping: Wrapping::Aes,
            wrapped_key: vec![0; 40],
            cipher: Cipher::AesGcm,
            prefix: [0; PREFIX_BYTES],
            signed: "header".into(),
            signature: signature.as_ref().to_vec(),
        };
        assert!(matches!(head.open(None), Err(CryptoError::Signature)));
    }
}
