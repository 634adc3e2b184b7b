//! # Cryptography: envelope encryption with keys that the app never sees
//!
//! An app names a key of a key source ([`Keys`]). That key only wraps a data key, which is generated for each document and
//! encrypts it in authenticated segments of 64 KiB, so that documents of any size need little memory.
//!
//! ```text
//!   Keys --> Key --wraps--> the data key --> header, and Segments
//! ```
//!
//! The invariant: no byte of a segment is returned before the whole segment and its position are authenticated.
//!
//! This crate implements no cipher: all algorithms are those of `aws-lc-rs`.
#![forbid(unsafe_code)]

pub mod api;
mod block;
mod document;
mod folder;
mod key;
mod key_set;
mod metrics;
mod rsa_der;
#[cfg(test)]
mod tests;

pub use block::CryptographyBlock;
pub use document::{Cipher, Head, Segments, seal};
pub use folder::{KeyFolder, UnreadableFolder};
pub use key::{Key, Wrapping};
pub use key_set::{Fetch, KeySet, KeySetError};

use outrigger_kernel::BoxFuture;

/// A source of keys.
pub trait Keys: Send + Sync + 'static {
    /// The key called `name`.
    ///
    /// # Errors
    /// [`CryptoError::Key`] when the key does not exist or cannot be read.
    fn find<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Key, CryptoError>>;
}

/// Why encryption or decryption failed, in a message without secrets.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CryptoError {
    /// The key does not exist, or does not support the operation.
    #[error("{0}")]
    Key(String),
    /// The input does not start with a valid header.
    #[error("invalid header: {0}")]
    Head(&'static str),
    /// The header was made with another key, or was changed.
    #[error(
        "failed to validate the document's signature: it was encrypted with another key, or changed since"
    )]
    Signature,
    /// A segment was changed, or the end is missing.
    #[error("failed to decrypt segment {0}: the document was changed, or its end is missing")]
    Segment(u32),
    /// There are more segments than the format can number.
    #[error("the document is too large")]
    TooLarge,
    /// The cryptography library failed without giving a cause.
    #[error("the cipher failed")]
    Cipher,
}
