//! Which files a folder has, and whether they have changed.

use super::unreadable;
use crate::{
    codes,
    issue::{Issue, Origin},
};
use std::{
    ffi::OsStr,
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    time::SystemTime,
};

/// The maximum number of resource files in one folder.
const FILES_MAX: usize = 16_384;
/// The extensions of resource files.
const EXTENSIONS: [&str; 3] = ["yaml", "yml", "json"];
/// Common typos of those.
const MISTYPED_EXTENSIONS: [&str; 7] = ["yam", "yal", "ymal", "yalm", "yamll", "ylm", "yaml "];
/// The link with which Kubernetes switches a mounted `ConfigMap` to its next version. The links to the single files are added and
/// removed only afterwards, so for a moment those are a mix of two versions.
const MOUNTED_VERSION: &str = "..data";

/// A file of a resources folder.
pub(super) struct ListedFile {
    /// The path by which users know it.
    pub(super) path: PathBuf,
    /// Where it is read.
    pub(super) content: PathBuf,
    /// Whether its extension is only nearly that of a resource file.
    pub(super) is_misnamed: bool,
}

/// The file at `path`, or the files of the folder there: the misnamed ones, and then the others in the order of their names.
pub(super) fn files_at(path: &Path, issues: &mut Vec<Issue>) -> Vec<ListedFile> {
    match list(path) {
        Ok(files) if files.len() <= FILES_MAX => return files,
        Ok(_) => {
            let message = format!("the folder holds more than {FILES_MAX} resource files");
            issues.push(Issue::error(codes::FILE_TOO_LARGE, Origin::file(path), message));
        }
        Err(error) => issues.push(*unreadable(path, &error)),
    }
    Vec::new()
}

fn list(path: &Path) -> io::Result<Vec<ListedFile>> {
    if !fs::metadata(path)?.is_dir() {
        return Ok(vec![ListedFile {
            path: path.to_owned(),
            content: path.to_owned(),
            is_misnamed: false,
        }]);
    }

    let mut contents = paths_in(path)?;
    if let Ok(version) = fs::read_link(path.join(MOUNTED_VERSION)) {
        contents.retain(|file| {
            !fs::read_link(file).is_ok_and(|target| target.starts_with(MOUNTED_VERSION))
        });
        contents.extend(paths_in(&path.join(version))?);
    }

    let mut files = Vec::new();
    for content in contents {
        // Windows hides the `.txt` that its editor adds.
        let has_txt = has_extension(&content, &["txt"])
            && has_extension(&content.with_extension(""), &EXTENSIONS);
        let is_misnamed = has_txt || has_extension(&content, &MISTYPED_EXTENSIONS);
        let is_wanted = (is_misnamed || has_extension(&content, &EXTENSIONS))
            && !is_left_by_a_program(&content);

        // A broken link stays in the list, so that reading it fails: nobody knows what it would have protected.
        if is_wanted && fs::metadata(&content).map_or(true, |metadata| metadata.is_file()) {
            files.push(ListedFile {
                path: path.join(content.file_name().unwrap_or_default()),
                content,
                is_misnamed,
            });
        }
    }

    files
        .sort_by_cached_key(|file| (!file.is_misnamed, file.path.file_name().map(OsStr::to_owned)));
    Ok(files)
}

fn paths_in(folder: &Path) -> io::Result<Vec<PathBuf>> {
    fs::read_dir(folder)?.map(|entry| Ok(entry?.path())).collect()
}

/// Whether `file` is a companion of a resource file that keeps its extension: the attributes that macOS stores on other
/// file systems and in archives, or the lock file of an editor.
fn is_left_by_a_program(file: &Path) -> bool {
    let name = file.file_name().unwrap_or_default().as_encoded_bytes();
    ["._", ".#", ".~", "~$"].iter().any(|prefix| name.starts_with(prefix.as_bytes()))
}

pub(super) fn has_extension(file: &Path, extensions: &[&str]) -> bool {
    let extension = file.extension().unwrap_or_default();
    extensions.iter().any(|ending| extension.eq_ignore_ascii_case(ending))
}

/// The state of some files and folders at one moment. Take it before reading them: if it [is current](Self::is_current)
/// afterwards, all that was read belongs together.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FilesVersion {
    paths: Vec<PathBuf>,
    /// Each file, without a stamp if it cannot be reached.
    files: Vec<(PathBuf, Option<Stamp>)>,
}

/// What changes when a file is written or replaced.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Stamp {
    inode: u64,
    bytes: u64,
    modified: Option<SystemTime>,
}

impl FilesVersion {
    /// The version of the files at `paths`, and of the resource files in the folders among them.
    #[must_use]
    pub fn of(paths: &[PathBuf]) -> Self {
        let mut files = Vec::new();
        for path in paths {
            let listed = list(path).unwrap_or_default().into_iter();
            // An app may keep its own data in the folder, and write it all the time.
            for ListedFile { content, .. } in
                listed.filter(|file| file.path == *path || !is_data(&file.content))
            {
                let stamp = fs::metadata(&content).ok().map(|metadata| Stamp {
                    inode: metadata.ino(),
                    bytes: metadata.len(),
                    modified: metadata.modified().ok(),
                });
                files.push((content, stamp));
            }
        }
        Self { paths: paths.to_vec(), files }
    }

    /// Whether no file has been added, removed or changed since this version was taken.
    #[must_use]
    pub fn is_current(&self) -> bool {
        *self == Self::of(&self.paths)
    }
}

/// Whether `file` is JSON that is no resource, such as the file of a local secret store.
fn is_data(file: &Path) -> bool {
    has_extension(file, &["json"])
        && super::read_file(file).is_ok_and(|source| !super::mentions_api_version(&source))
}
