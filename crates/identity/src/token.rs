//! Join tokens, carried from the authority's host to one that joins: a single-use secret, and the fingerprint of the root
//! to expect. One word, so that neither half is forgotten.

use crate::{Refused, crypto::random, fingerprint};
use aws_lc_rs::digest::{SHA256, digest};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD as BASE64};
use std::fmt;

const PREFIX: &str = "outrigger-join-1";

/// A single-use secret, and the fingerprint of the root to expect.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinToken {
    secret: [u8; 32],
    root: [u8; 32],
}

impl JoinToken {
    /// A new secret for hosts that are to trust the root `root`.
    ///
    /// # Errors
    /// When the system has no random bytes.
    pub(crate) fn new(root: &[u8]) -> Result<Self, Refused> {
        Ok(Self { secret: random()?, root: fingerprint(root) })
    }

    /// Parses the output of [`JoinToken::text`].
    ///
    /// # Errors
    /// [`Refused::NotAToken`].
    pub fn parse(text: &str) -> Result<Self, Refused> {
        let parts: Vec<&str> = text.trim().split('.').collect();
        let [PREFIX, secret, root] = parts[..] else { return Err(Refused::NotAToken) };
        let read = |part: &str| {
            let bytes = BASE64.decode(part).ok()?;
            <[u8; 32]>::try_from(bytes).ok()
        };
        match (read(secret), read(root)) {
            (Some(secret), Some(root)) => Ok(Self { secret, root }),
            _ => Err(Refused::NotAToken),
        }
    }

    /// The token as text. It must be kept secret until it is used.
    #[must_use]
    pub fn text(&self) -> String {
        format!("{PREFIX}.{}.{}", BASE64.encode(self.secret), BASE64.encode(self.root))
    }

    /// The secret, for the authority that made it.
    #[must_use]
    pub fn secret(&self) -> &[u8; 32] {
        &self.secret
    }

    /// Fingerprint of the root to expect.
    #[must_use]
    pub fn root(&self) -> &[u8; 32] {
        &self.root
    }
}

/// The hash under which the authority stores a secret, so that reading the store reveals no token.
pub(crate) fn stored(secret: &[u8]) -> Vec<u8> {
    digest(&SHA256, &[b"join token".as_slice(), secret].concat()).as_ref().to_vec()
}

impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JoinToken")
    }
}

#[cfg(test)]
mod tests {
    use super::JoinToken;

    #[test]
    fn only_whole_tokens_parse() {
        let token = JoinToken::new(b"root").unwrap();
        let text = token.text();
        assert_eq!(JoinToken::parse(&format!(" {text}\n")).unwrap(), token);
        assert!(!format!("{token:?}").contains(&text[17..40]));

        for bad in [
            "",
            "outrigger-join-1",
            &text[..text.len() - 1],
            &text[1..],
            &format!("{text}.x"),
            &text.replace('.', ":"),
            &text.replace("join-1", "join-2"),
        ] {
            assert_eq!(
                JoinToken::parse(bad).unwrap_err().code(),
                "ERR_IDENTITY_NOT_A_TOKEN",
                "{bad}"
            );
        }
    }
}
