//! # Cipher: the keys that encrypt data at rest
//!
//! | file | what |
//! |---|---|
//! | `key.rs` | [`EncryptionKey`], a named key |
//! | `aes.rs` | AES-GCM, which both kinds of key use |
//! | `public_key.rs` | [`PublicKey`], with which a process can encrypt for a key that it does not have |
//! | `settings.rs` | the entries of a component that name its keys |
//! | `hex.rs` | the hexadecimal text in which keys are written |
//!
//! Each block has its own format around the ciphertext, which says what key it needs.
#![forbid(unsafe_code)]

mod aes;
pub mod hex;
mod key;
mod public_key;
pub mod settings;

pub use aes::OVERHEAD_BYTES;
pub use key::{EncryptionKey, KEY_NAME_BYTES_MAX, random_key_bytes};
pub use public_key::PublicKey;
