//! The staged files, and the copy of what is in force. Both are in a volume in memory, so nothing is synced.

use super::Selection;
use outrigger_kubernetes::feed::Content;
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::{self, Write},
    path::{Path, PathBuf},
};
use tempfile::NamedTempFile;

/// The extension of the file with the [keys that were passed over](super::Feed::passed_over).
const PASSED_OVER: &str = "passed-over";

/// Makes `folder` hold the files of `selection`. `written` is what it holds now, if that is known.
pub(super) fn write(
    folder: &Path,
    written: Option<&Selection>,
    selection: &Selection,
) -> io::Result<()> {
    if written.is_none() && folder.exists() {
        fs::remove_dir_all(folder)?;
    }
    fs::create_dir_all(folder)?;

    let old = written.map(files).unwrap_or_default();
    let new = files(selection);
    for path in old.keys().filter(|path| !new.contains_key(*path)) {
        let file = folder.join(path);
        fs::remove_file(&file)?;
        for parent in file.ancestors().skip(1).take_while(|ancestor| *ancestor != folder) {
            // This fails for a folder that has other files.
            drop(fs::remove_dir(parent));
        }
    }

    for (path, content) in new {
        if old.get(path) != Some(&content) {
            replace(&folder.join(path), &content.0)?;
        }
    }
    Ok(())
}

pub(super) fn read_copy(folder: &Path) -> Option<Selection> {
    serde_json::from_slice(&fs::read(copy_of(folder)).ok()?).ok()
}

pub(super) fn write_copy(folder: &Path, selection: &Selection) -> io::Result<()> {
    let copy = copy_of(folder);
    // An outdated copy would bring back what has been revoked.
    replace(&copy, &serde_json::to_vec(selection)?).inspect_err(|_| drop(fs::remove_file(&copy)))
}

pub(super) fn read_passed_over(folder: &Path) -> Option<BTreeSet<String>> {
    serde_json::from_slice(&fs::read(folder.with_extension(PASSED_OVER)).ok()?).ok()
}

pub(super) fn write_passed_over(folder: &Path, keys: &BTreeSet<String>) -> io::Result<()> {
    replace(&folder.with_extension(PASSED_OVER), &serde_json::to_vec(keys)?)
}

fn copy_of(folder: &Path) -> PathBuf {
    folder.with_extension("json")
}

fn files(selection: &Selection) -> BTreeMap<&String, &Content> {
    selection.values().flat_map(|version| &version.files).collect()
}

/// Writes `file` in one step, readable only by this user.
fn replace(file: &Path, content: &[u8]) -> io::Result<()> {
    let parent = file.parent().unwrap_or(file);
    fs::create_dir_all(parent)?;
    let mut draft = NamedTempFile::new_in(parent)?;
    draft.write_all(content)?;
    draft.persist(file)?;
    Ok(())
}
