//! Encryption in the [age](https://age-encryption.org/v1) format. A store needs only the public keys.

use crate::transfer::{Download, Input, Output, Upload};
use age::{
    DecryptError, Decryptor, Encryptor, Identity, IdentityFile, Recipient, stream::StreamWriter,
};
use std::{fmt, fs, io, path::Path};

/// The keys with which backups are written and read. By default there are none.
#[derive(Default)]
pub struct Keys {
    recipients: Vec<Box<dyn Recipient + Send + Sync>>,
    identities: Vec<Box<dyn Identity + Send + Sync>>,
}

#[expect(deprecated, reason = "classic keys are what `age-keygen` makes without -pq")]
fn recipient(text: &str) -> Option<Box<dyn Recipient + Send + Sync>> {
    match text.parse::<age::pq::Recipient>() {
        Ok(post_quantum) => Some(Box::new(post_quantum)),
        Err(_) => Some(Box::new(text.parse::<age::x25519::Recipient>().ok()?)),
    }
}

impl Keys {
    /// Encrypts to each of these public keys.
    ///
    /// # Errors
    /// If one is not valid. The error does not repeat it, since it may be a private key.
    pub fn to_recipients(recipients: &[String]) -> io::Result<Self> {
        let parsed: Option<_> = recipients.iter().map(|text| recipient(text.trim())).collect();
        let malformed = || {
            io::Error::other(
                "expected a public key that begins with age1, as `age-keygen` prints it",
            )
        };
        Ok(Self { recipients: parsed.ok_or_else(malformed)?, ..Self::default() })
    }

    /// Decrypts with the private keys in a file of `age-keygen`.
    ///
    /// # Errors
    /// If it cannot be read, or has other lines.
    pub fn from_identity_file(file: &Path) -> io::Result<Self> {
        let text = fs::read_to_string(file)?;
        let lines =
            Vec::from_iter(text.trim_start_matches('\u{feff}').lines().map(str::trim)).join("\n");
        let identities = IdentityFile::from_buffer(lines.as_bytes())?
            .into_identities()
            .map_err(io::Error::other)?;
        Ok(Self { identities, ..Self::default() })
    }

    pub(crate) fn has_recipients(&self) -> bool {
        !self.recipients.is_empty()
    }

    pub(crate) fn encrypt(&self, upload: Upload) -> io::Result<Box<dyn Output>> {
        if self.recipients.is_empty() {
            return Ok(Box::new(upload));
        }
        let encryptor =
            Encryptor::with_recipients(self.recipients.iter().map(|recipient| &**recipient as _))
                .map_err(io::Error::other)?;
        Ok(Box::new(encryptor.wrap_output(upload)?))
    }

    pub(crate) fn decrypt(&self, download: Download) -> io::Result<Box<dyn Input>> {
        if self.identities.is_empty() {
            return Err(io::Error::other(
                "it is encrypted; name the file with its private key with --key-file",
            ));
        }
        match Decryptor::new(download).and_then(|decryptor| {
            decryptor.decrypt(self.identities.iter().map(|identity| &**identity as _))
        }) {
            Ok(plain) => Ok(Box::new(plain)),
            Err(DecryptError::NoMatchingKeys) => {
                Err(io::Error::other("it is encrypted for another key than those in --key-file"))
            }
            Err(error) => Err(io::Error::new(io::ErrorKind::InvalidData, error.to_string())),
        }
    }
}

impl Output for StreamWriter<Upload> {
    fn complete(self: Box<Self>) -> io::Result<()> {
        Box::new(self.finish()?).complete()
    }
}

impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Keys")
    }
}
