//! [`PublicKey`]: lets a process encrypt for an [`EncryptionKey`](crate::EncryptionKey) that it does not have.
//!
//! Each key has an X25519 key pair, which is derived from it. A sender agrees on a secret between a new key pair and the public
//! key, derives an AES key from that secret and both public keys, and puts its own public key before the ciphertext (ECIES).

use crate::aes::Cipher;
use aws_lc_rs::{
    agreement::{PrivateKey, UnparsedPublicKey, X25519, agree},
    hmac,
};
use bytes::Bytes;

const PUBLIC_KEY_BYTES: usize = 32;
/// Stored data depends on it, so it must never change.
const PAIR_LABEL: &[u8] = b"outrigger x25519 key pair";

/// The public key of an [`EncryptionKey`](crate::EncryptionKey). It is no secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PublicKey(pub [u8; PUBLIC_KEY_BYTES]);

impl PublicKey {
    /// A ciphertext that only the key itself [opens](crate::EncryptionKey::open_from_public_key). `None` if the cryptography
    /// library fails.
    #[must_use]
    pub fn seal(&self, plain: &[u8]) -> Option<Vec<u8>> {
        let sender = KeyPair::new(PrivateKey::generate(&X25519).ok()?)?;
        let sealed = sender.cipher_with(self, [sender.public, *self])?.seal(plain)?;
        Some([&sender.public.0[..], &sealed].concat())
    }
}

pub(crate) struct KeyPair {
    private: PrivateKey,
    pub(crate) public: PublicKey,
}

impl KeyPair {
    fn new(private: PrivateKey) -> Option<Self> {
        let public = private.compute_public_key().ok()?.as_ref().try_into().ok()?;
        Some(Self { private, public: PublicKey(public) })
    }

    pub(crate) fn derived_from(key: &[u8]) -> Option<Self> {
        Self::new(PrivateKey::from_private_key(&X25519, derive(key, PAIR_LABEL).as_ref()).ok()?)
    }

    pub(crate) fn open(&self, sealed: &[u8]) -> Option<Bytes> {
        let (sender, sealed) = sealed.split_first_chunk()?;
        let sender = PublicKey(*sender);
        self.cipher_with(&sender, [sender, self.public])?.open(sealed)
    }

    /// The cipher that it shares with `peer`, for a message from the first of `parties` to the second.
    fn cipher_with(&self, peer: &PublicKey, parties: [PublicKey; 2]) -> Option<Cipher> {
        let peer = UnparsedPublicKey::new(&X25519, peer.0);
        let label = parties.map(|party| party.0).concat();
        let key = agree(&self.private, peer, (), |secret| Ok(derive(secret, &label))).ok()?;
        Cipher::new(key.as_ref())
    }
}

/// 32 bytes that depend on `secret` and `label`, and reveal nothing about the secret.
fn derive(secret: &[u8], label: &[u8]) -> hmac::Tag {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), label)
}

#[cfg(test)]
#[test]
fn only_its_own_key_opens_what_a_public_key_has_sealed() {
    let key = |digit: &str| crate::EncryptionKey::from_hex("k", &digit.repeat(32)).unwrap();
    let mut sealed = key("a").public_key().seal(b"card").unwrap();
    assert_eq!(key("a").open_from_public_key(&sealed).unwrap(), "card");
    assert_eq!(key("b").open_from_public_key(&sealed), None);
    sealed[0] ^= 1;
    assert_eq!(key("a").open_from_public_key(&sealed), None);
}
