//! [`Cipher`]: AES-GCM. A ciphertext is a nonce of 12 bytes, the encrypted bytes, and a tag of 16 bytes.

use aws_lc_rs::aead::{
    AES_128_GCM, AES_192_GCM, AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey,
};
use bytes::Bytes;

const TAG_BYTES: usize = 16;
/// By how much a ciphertext is longer than its plain text.
pub const OVERHEAD_BYTES: usize = NONCE_LEN + TAG_BYTES;

/// Not from the `World`, whose numbers can be predicted and, under a seed, repeat.
pub(crate) fn random<const N: usize>() -> Option<[u8; N]> {
    let mut bytes = [0; N];
    aws_lc_rs::rand::fill(&mut bytes).ok()?;
    Some(bytes)
}

/// AES-GCM with random nonces.
pub(crate) struct Cipher(LessSafeKey);

impl Cipher {
    pub(crate) fn new(key: &[u8]) -> Option<Self> {
        let algorithm = match key.len() {
            16 => &AES_128_GCM,
            24 => &AES_192_GCM,
            32 => &AES_256_GCM,
            _ => return None,
        };
        Some(Self(LessSafeKey::new(UnboundKey::new(algorithm, key).ok()?)))
    }

    pub(crate) fn seal(&self, plain: &[u8]) -> Option<Vec<u8>> {
        let nonce: [u8; NONCE_LEN] = random()?;
        let mut sealed = Vec::with_capacity(plain.len() + OVERHEAD_BYTES);
        sealed.extend_from_slice(&nonce);
        sealed.extend_from_slice(plain);
        let nonce = Nonce::assume_unique_for_key(nonce);
        let content = &mut sealed[NONCE_LEN..];
        let tag = self.0.seal_in_place_separate_tag(nonce, Aad::empty(), content).ok()?;
        sealed.extend_from_slice(tag.as_ref());
        Some(sealed)
    }

    pub(crate) fn open(&self, sealed: &[u8]) -> Option<Bytes> {
        let (nonce, content) = sealed.split_first_chunk()?;
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let mut content = content.to_vec();
        let length = self.0.open_in_place(nonce, Aad::empty(), &mut content).ok()?.len();
        content.truncate(length);
        Some(content.into())
    }
}
