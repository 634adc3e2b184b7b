//! Finds the [seal key](outrigger_credentials::seal_file) that belongs to a store in PostgreSQL.

use outrigger_credentials::seal_file::{NAME, read, text};
use outrigger_identity::{Authority, AuthorityError, AuthoritySettings, SealKey};
use outrigger_keyspace::Space;
use std::{
    fs, io,
    path::{Path, PathBuf},
};

/// Whether `space` has an authority whose keys a file with this `text` does not open.
pub(super) async fn is_wrong(text: &str, space: Space) -> bool {
    let key = read(text).unwrap_or_else(|| SealKey::from_bytes([0; 32]));
    let authority = Authority::new(space, key, AuthoritySettings::default());
    matches!(authority.server().await, Err(AuthorityError::Sealed))
}

/// If the key in `folder` does not open the authority of `space`, takes one that does from a folder beside it. The folder of a database is
/// named after its servers, which operators change.
pub(super) async fn adopt(folder: &Path, space: Space) -> io::Result<()> {
    let beside = fs::read_dir(folder.join(".."))?.flatten().map(|entry| entry.path().join(NAME));
    let own = text(folder);
    let is_other = |path: &PathBuf| fs::read_to_string(path).is_ok_and(|text| text != own);
    let others: Vec<PathBuf> = beside.filter(is_other).collect();
    if others.is_empty() || !is_wrong(&own, space.clone()).await {
        return Ok(());
    }

    for other in others {
        let key = read(&fs::read_to_string(&other)?);
        let authority =
            key.map(|key| Authority::new(space.clone(), key, AuthoritySettings::default()));
        let Some(authority) = authority else { continue };
        if authority.server().await.is_ok() {
            let path = folder.join(NAME);
            if path.exists() {
                fs::rename(&path, folder.join(format!("{NAME}.replaced")))?;
            }
            tracing::info!("{} belongs to this database, and is copied", other.display());
            return fs::copy(other, &path).and_then(|_| fs::File::open(path)?.sync_all());
        }
    }
    Ok(())
}
