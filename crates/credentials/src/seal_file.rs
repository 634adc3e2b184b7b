//! The key that encrypts (seals) private keys at rest: a file in the data folder, beside the store and never in it, so that
//! a backup of the store alone holds no usable key.

use outrigger_command::failure::{Exit, Failure};
use outrigger_identity::SealKey;
use std::{
    fs,
    io::{self, Write},
    os::unix::fs::{DirBuilderExt, PermissionsExt},
    path::Path,
};
use tempfile::NamedTempFile;

/// The name of the file.
pub const NAME: &str = "identity.seal";

/// The seal key of the data folder `folder`. If it is missing, it is created with the key that `new_key` returns.
pub fn load_or_create(
    folder: &Path,
    new_key: impl FnOnce() -> io::Result<SealKey>,
) -> Result<SealKey, Failure> {
    let path = folder.join(NAME);
    let failed = |error: io::Error| {
        Failure::new("OUTR-0034", Exit::Failed, format!("{} cannot be used", path.display()))
            .why(error)
            .help("it must be a file of 64 hexadecimal digits that only its user reads; put back the one that belongs to this data")
    };
    let open = fs::metadata(&path).is_ok_and(|found| found.permissions().mode() & 0o077 != 0);
    if open {
        return Err(failed(io::Error::other("other users can read it")));
    }

    match fs::read_to_string(&path) {
        Ok(text) => read(&text).ok_or_else(|| failed(io::ErrorKind::InvalidData.into())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            new_key().and_then(|key| create(folder, &path, &key)).map_err(failed)?;
            let text = fs::read_to_string(&path).map_err(failed)?;
            read(&text).ok_or_else(|| failed(io::ErrorKind::InvalidData.into()))
        }
        Err(error) => Err(failed(error)),
    }
}

/// The text of the file in `folder`; empty if it cannot be read.
pub fn text(folder: &Path) -> String {
    fs::read_to_string(folder.join(NAME)).unwrap_or_default()
}

/// Creates the file. If several processes do so at once, one wins and all read its key.
fn create(folder: &Path, path: &Path, key: &SealKey) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
    let text: String = key.bytes().iter().map(|byte| format!("{byte:02x}")).collect();
    let mut file = NamedTempFile::with_prefix_in(NAME, folder)?;
    writeln!(file, "{text}")?;
    file.as_file().sync_all()?;
    match file.persist_noclobber(path) {
        Err(error) if error.error.kind() != io::ErrorKind::AlreadyExists => Err(error.error),
        _ => fs::File::open(folder)?.sync_all(),
    }
}

/// The key in the `text` of a file; `None` if that is damaged.
pub fn read(text: &str) -> Option<SealKey> {
    let text = text.trim();
    let mut bytes = [0; 32];
    if text.len() != 64 || !text.is_ascii() {
        return None;
    }
    for (at, byte) in bytes.iter_mut().enumerate() {
        *byte = u8::from_str_radix(&text[at * 2..at * 2 + 2], 16).ok()?;
    }
    Some(SealKey::from_bytes(bytes))
}

#[cfg(test)]
mod tests {
    use super::{Failure, NAME, SealKey};
    use std::{fs, os::unix::fs::PermissionsExt, path::Path};

    fn load_or_create(folder: &Path) -> Result<SealKey, Failure> {
        super::load_or_create(folder, || Ok(SealKey::new().unwrap()))
    }

    #[test]
    fn the_key_is_created_once_and_must_be_private() {
        let folder = tempfile::tempdir().unwrap();
        let data = folder.path().join("data");
        let made = load_or_create(&data).unwrap();
        assert_eq!(load_or_create(&data).unwrap().bytes(), made.bytes());
        let mode = fs::metadata(data.join(NAME)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        assert_eq!(fs::read_dir(&data).unwrap().count(), 1);

        fs::write(data.join(NAME), "short").unwrap();
        assert_eq!(load_or_create(&data).unwrap_err().code(), "OUTR-0034");
        fs::write(data.join(NAME), "0".repeat(64)).unwrap();
        assert!(load_or_create(&data).is_ok());
        fs::set_permissions(data.join(NAME), fs::Permissions::from_mode(0o640)).unwrap();
        assert_eq!(load_or_create(&data).unwrap_err().code(), "OUTR-0034");
    }
}
