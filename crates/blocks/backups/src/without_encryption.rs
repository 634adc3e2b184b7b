//! What stands for `encryption.rs` in a build without the feature `age`: it refuses all keys.

use crate::transfer::{Download, Input, Output, Upload};
use std::{io, path::Path};

/// No keys.
#[derive(Debug, Default)]
pub struct Keys(());

fn left_out() -> io::Error {
    io::Error::other("this build has no encrypted backups; build it with the feature age")
}

impl Keys {
    /// # Errors
    /// If there are any `recipients`.
    pub fn to_recipients(recipients: &[String]) -> io::Result<Self> {
        if recipients.is_empty() { Ok(Self::default()) } else { Err(left_out()) }
    }

    /// # Errors
    /// Always.
    pub fn from_identity_file(_: &Path) -> io::Result<Self> {
        Err(left_out())
    }

    pub(crate) fn has_recipients(&self) -> bool {
        false
    }

    pub(crate) fn encrypt(&self, upload: Upload) -> io::Result<Box<dyn Output>> {
        Ok(Box::new(upload))
    }

    pub(crate) fn decrypt(&self, _: Download) -> io::Result<Box<dyn Input>> {
        Err(left_out())
    }
}
