//! The local storage output binding: `create`, `get`, `delete` and `list` of files in a folder.
//!
//! The invariant: whatever a request names, nothing outside the folder is read, written or revealed. Paths are resolved one
//! component at a time from the open folder, and symbolic links as if the folder were the file system's root. So `..` and
//! links end at its top, and the operating system never follows a link that is created meanwhile.

use crate::{BindingError, Metadata, Output, Request, Response};
use bytes::Bytes;
use nix::{
    dir::{Dir, Type},
    errno::Errno,
    fcntl::{OFlag, openat, readlinkat},
    sys::stat::{Mode, mkdirat},
    unistd::{UnlinkatFlags, unlinkat},
};
use outrigger_kernel::{BoxFuture, Deadline, World};
use outrigger_resources::spellings;
use std::{
    collections::VecDeque,
    ffi::{OsStr, OsString},
    fs::{self, File},
    io::{self, Read, Write},
    os::{fd::OwnedFd, unix::ffi::OsStrExt},
    path::{Component, Path, PathBuf},
    sync::Arc,
};

/// System folders that cannot be used as the root.
const FORBIDDEN: [&str; 5] = ["/proc", "/sys", "/boot", "/run/secrets", "/var/run/secrets"];
/// The maximum size of a file that is read.
const FILE_BYTES_MAX: u64 = 100 * 1024 * 1024;
/// The maximum number of files in a listing.
const FILES_MAX: usize = 100_000;
/// The maximum number of symbolic links in one path.
const LINKS_MAX: u32 = 40;
/// The flags for opening a folder, which never follow a symbolic link.
const FOLDER: OFlag =
    OFlag::O_RDONLY.union(OFlag::O_DIRECTORY).union(OFlag::O_NOFOLLOW).union(OFlag::O_CLOEXEC);
/// The flags for opening a file, which never follow a symbolic link or block on a pipe.
const ENTRY: OFlag = OFlag::O_NOFOLLOW.union(OFlag::O_CLOEXEC).union(OFlag::O_NONBLOCK);

/// An output binding for the files in one folder.
pub struct LocalFiles {
    root: Arc<Root>,
    world: Arc<dyn World>,
}

/// Why a folder cannot be the root of [`LocalFiles`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RootError {
    /// Its absolute path cannot be found.
    #[error("{0}")]
    InvalidPath(io::Error),
    /// Neither it nor a folder above it can be resolved.
    #[error("no part of it can be opened")]
    Unreachable,
    /// It is in a folder of the system.
    #[error("{} is a folder of the system", .0.display())]
    OfSystem(PathBuf),
    /// It cannot be created or opened.
    #[error("{}: {}", .0.display(), .1)]
    Unopened(PathBuf, io::Error),
}

struct Root {
    path: PathBuf,
    folder: OwnedFd,
}

/// A path below the root: its open parent folder, its file name, and its path relative to the root.
struct ResolvedPath {
    folder: OwnedFd,
    name: OsString,
    relative: PathBuf,
}

impl LocalFiles {
    /// Opens the folder `path`, creating it if needed.
    ///
    /// # Errors
    /// Why the folder cannot be used.
    pub fn open(path: &Path, world: Arc<dyn World>) -> Result<Self, RootError> {
        let path = std::path::absolute(path).map_err(RootError::InvalidPath)?;
        let existing = path.ancestors().find_map(|part| Some((part, part.canonicalize().ok()?)));
        let (part, real) = existing.ok_or(RootError::Unreachable)?;
        let path = real.join(path.strip_prefix(part).unwrap_or(Path::new("")));
        if FORBIDDEN.iter().any(|forbidden| path.starts_with(forbidden)) {
            return Err(RootError::OfSystem(path));
        }
        let opened = fs::create_dir_all(&path).and_then(|()| File::open(&path));
        let folder = opened.map_err(|error| RootError::Unopened(path.clone(), error))?.into();
        Ok(Self { root: Arc::new(Root { path, folder }), world })
    }

    async fn work(&self, request: Request) -> Result<Response, BindingError> {
        let name = match (request.entry("fileName"), request.operation.as_str()) {
            (Some(name), _) if !name.is_empty() => name.to_owned(),
            (_, "list") => String::new(),
            (_, "create") => {
                let bytes = [self.world.random().to_ne_bytes(), self.world.random().to_ne_bytes()];
                let number = u128::from_ne_bytes(bytes.concat().try_into().unwrap_or_default());
                format!("{number:032x}")
            }
            _ => return Err(BindingError::Invalid("the metadata has no fileName".to_owned())),
        };

        let root = Arc::clone(&self.root);
        // File I/O may block for long, especially on network disks.
        let working = tokio::task::spawn_blocking(move || root.work(&name, &request));
        working.await.unwrap_or_else(|error| Err(BindingError::Failed(error.to_string())))
    }
}

impl Output for LocalFiles {
    fn operations(&self) -> Vec<&'static str> {
        vec!["create", "get", "list", "delete"]
    }

    fn invoke(
        &self,
        request: Request,
        _due: Deadline,
    ) -> BoxFuture<'_, Result<Response, BindingError>> {
        Box::pin(self.work(request))
    }
}

impl Root {
    fn work(&self, name: &str, request: &Request) -> Result<Response, BindingError> {
        let done = match request.operation.as_str() {
            "create" => self.create(name, &request.data).map(Some),
            "get" => self.read(name).map(Some),
            "list" => self.list(name).map(Some),
            _ => self.delete(name).map(|()| None),
        };
        let failed = |error: io::Error| match error.kind() {
            io::ErrorKind::NotFound => BindingError::Invalid(format!("file not found: {name:?}")),
            _ => BindingError::Failed(format!("{name:?}: {error}")),
        };
        Ok(Response { data: done.map_err(failed)?, metadata: Metadata::new() })
    }

    fn create(&self, name: &str, data: &Bytes) -> io::Result<Bytes> {
        let resolved = self.locate(name, true)?;
        let flags = ENTRY | OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_TRUNC;
        let mut file = resolved.open(flags)?;
        file.write_all(&content(data))?;
        file.sync_all()?;
        sync_folder(&resolved.folder)?;
        let relative = resolved.relative.to_string_lossy();
        Ok(serde_json::json!({ "fileName": relative }).to_string().into())
    }

    fn read(&self, name: &str) -> io::Result<Bytes> {
        let file = self.locate(name, false)?.open(ENTRY | OFlag::O_RDONLY)?;
        let mut content = Vec::new();
        file.take(FILE_BYTES_MAX + 1).read_to_end(&mut content)?;
        if content.len() as u64 > FILE_BYTES_MAX {
            let limit = format!("the file is larger than {FILE_BYTES_MAX} bytes");
            return Err(io::Error::other(limit));
        }
        Ok(content.into())
    }

    fn delete(&self, name: &str) -> io::Result<()> {
        let resolved = self.locate(name, false)?;
        let remove = |how| unlinkat(&resolved.folder, resolved.name.as_os_str(), how);
        match remove(UnlinkatFlags::NoRemoveDir) {
            // An empty folder can be deleted too.
            Err(Errno::EISDIR | Errno::EPERM) => remove(UnlinkatFlags::RemoveDir)?,
            done => done?,
        }
        sync_folder(&resolved.folder)
    }

    /// The absolute paths of all files below a folder, as a JSON array.
    fn list(&self, name: &str) -> io::Result<Bytes> {
        let mut files = Vec::new();
        let mut folders = vec![PathBuf::from(name)];
        while let Some(folder) = folders.pop() {
            let ResolvedPath { folder: parent, name, relative } =
                self.locate(&folder.to_string_lossy(), false)?;
            let opened = openat(&parent, name.as_os_str(), FOLDER, Mode::empty())?;
            for entry in Dir::from_fd(opened)?.iter() {
                let entry = entry?;
                let name = OsStr::from_bytes(entry.file_name().to_bytes());
                if name == "." || name == ".." {
                    continue;
                }
                if files.len() + folders.len() >= FILES_MAX {
                    let limit = format!("there are more than {FILES_MAX} files");
                    return Err(io::Error::other(limit));
                }

                if entry.file_type() == Some(Type::Directory) {
                    folders.push(relative.join(name));
                } else {
                    files.push(self.path.join(&relative).join(name).to_string_lossy().into_owned());
                }
            }
        }
        files.sort_unstable();
        Ok(serde_json::to_vec(&files)?.into())
    }

    /// Resolves `name` from the root. With `make`, missing parent folders are created.
    fn locate(&self, name: &str, make: bool) -> io::Result<ResolvedPath> {
        let mut left: VecDeque<OsString> = parts(Path::new(name)).collect();
        let mut open = Vec::<OwnedFd>::new();
        let mut relative = PathBuf::new();
        let mut links = 0;
        while let Some(part) = left.pop_front() {
            if part == ".." {
                open.pop();
                relative.pop();
                continue;
            }

            let current = open.last().unwrap_or(&self.folder);
            match readlinkat(current, part.as_os_str()) {
                Ok(target) => {
                    links += 1;
                    if links > LINKS_MAX {
                        return Err(Errno::ELOOP.into());
                    }

                    let target = Path::new(&target);
                    if target.is_absolute() {
                        open.clear();
                        relative.clear();
                    }
                    parts(target).collect::<Vec<_>>().into_iter().rev().for_each(|part| {
                        left.push_front(part);
                    });
                    continue;
                }
                Err(Errno::EINVAL | Errno::ENOENT) => {}
                Err(error) => return Err(error.into()),
            }

            relative.push(&part);
            if left.is_empty() {
                return Ok(ResolvedPath { folder: current.try_clone()?, name: part, relative });
            }

            if make {
                match mkdirat(current, part.as_os_str(), Mode::from_bits_truncate(0o777)) {
                    // Another request may have made it, and not synced it yet.
                    Ok(()) | Err(Errno::EEXIST) => sync_folder(current)?,
                    Err(error) => return Err(error.into()),
                }
            }
            let next = openat(current, part.as_os_str(), FOLDER, Mode::empty())?;
            open.push(next);
        }
        let folder = open.pop().map_or_else(|| self.folder.try_clone(), Ok)?;
        Ok(ResolvedPath { folder, name: ".".into(), relative })
    }
}

impl ResolvedPath {
    /// Opens the file. Fails unless it is a regular file.
    fn open(&self, flags: OFlag) -> io::Result<File> {
        let mode = Mode::from_bits_truncate(0o666);
        let file = File::from(openat(&self.folder, self.name.as_os_str(), flags, mode)?);
        if file.metadata()?.is_file() {
            Ok(file)
        } else {
            Err(io::Error::other("it is not a regular file"))
        }
    }
}

/// Makes the entries of `folder` durable.
fn sync_folder(folder: &OwnedFd) -> io::Result<()> {
    use io::ErrorKind::{InvalidInput, Unsupported};
    match File::from(folder.try_clone()?).sync_all() {
        // Some network file systems cannot sync a folder.
        Err(error) if matches!(error.kind(), InvalidInput | Unsupported) => Ok(()),
        synced => synced,
    }
}

/// The components of a path, without the root and `.`.
fn parts(path: &Path) -> impl Iterator<Item = OsString> {
    path.components().filter_map(|part| match part {
        Component::Normal(name) => Some(name.to_owned()),
        Component::ParentDir => Some("..".into()),
        Component::Prefix(_) | Component::RootDir | Component::CurDir => None,
    })
}

/// The bytes to write: a JSON string is unquoted, and base64 is decoded, so that JSON can carry any bytes.
fn content(data: &Bytes) -> Bytes {
    let text = serde_json::from_slice::<String>(data).map(Bytes::from);
    let data = text.unwrap_or_else(|_| data.clone());
    spellings::base64(&data).map_or(data, Bytes::from)
}

impl std::fmt::Debug for LocalFiles {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "LocalFiles({})", self.root.path.display())
    }
}

#[cfg(test)]
mod tests {
    use super::{LocalFiles, Root};
    use crate::{BindingError, Output, Request, Response};
    use outrigger_kernel::{Deadline, Mono};
    use std::{fs, os::unix::fs::symlink, path::Path};

    struct Files(LocalFiles, tempfile::TempDir);

    impl Files {
        fn new() -> Self {
            let folder = tempfile::tempdir().unwrap();
            fs::write(folder.path().join("secret"), "outside").unwrap();
            let world = outrigger_sim::SimWorld::new(1);
            let files = LocalFiles::open(&folder.path().join("root"), world).unwrap();
            Self(files, folder)
        }

        fn root(&self) -> &Root {
            &self.0.root
        }

        fn outside(&self) -> &Path {
            self.1.path()
        }

        async fn call(
            &self,
            operation: &str,
            name: &str,
            data: &str,
        ) -> Result<String, BindingError> {
            let mut request = Request { operation: operation.into(), ..Request::default() };
            request.data = data.to_owned().into();
            if !name.is_empty() {
                request.metadata.insert("fileName".into(), name.into());
            }
            let Response { data, .. } = self.0.invoke(request, Deadline(Mono(0))).await?;
            Ok(String::from_utf8(data.unwrap_or_default().into()).unwrap())
        }
    }

    #[tokio::test]
    async fn files_are_created_read_listed_and_deleted() {
        let files = Files::new();
        let created = files.call("create", "a/b.txt", "\"hello, you\"").await.unwrap();
        assert_eq!(created, r#"{"fileName":"a/b.txt"}"#);
        assert_eq!(files.call("get", "a/b.txt", "").await.unwrap(), "hello, you");
        for encoded in [r#""aGVsbG8=""#, r#""aGVs\r\nbG8=\n""#] {
            files.call("create", "c", encoded).await.unwrap();
            assert_eq!(files.call("get", "c", "").await.unwrap(), "hello");
        }

        let created: serde_json::Value =
            serde_json::from_str(&files.call("create", "", "{}").await.unwrap()).unwrap();
        let created = created["fileName"].as_str().unwrap().to_owned();
        assert_eq!(files.call("get", &created, "").await.unwrap(), "{}");

        files.call("delete", &created, "").await.unwrap();
        let list = files.call("list", "", "").await.unwrap();
        let list: Vec<String> = serde_json::from_str(&list).unwrap();
        let path = |name: &str| files.root().path.join(name).display().to_string();
        assert_eq!(list, [path("a/b.txt"), path("c")]);
        for (operation, name) in
            [("get", "none"), ("get", "a"), ("delete", ""), ("get", ""), ("list", "c")]
        {
            assert!(files.call(operation, name, "").await.is_err(), "{operation} {name}");
        }
    }

    #[tokio::test]
    async fn nothing_outside_is_touched() {
        let files = Files::new();
        let root = &files.root().path;
        let outside = files.outside();
        symlink(outside, root.join("up")).unwrap();
        symlink("../secret", root.join("link")).unwrap();
        symlink("loop", root.join("loop")).unwrap();
        let absolute = outside.join("secret");
        for name in ["../secret", "link", "up/secret", "a/../../secret", "/secret", "loop"] {
            assert!(files.call("get", name, "").await.is_err(), "{name}");
        }
        assert!(files.call("get", absolute.to_str().unwrap(), "").await.is_err());

        files.call("create", "../secret", "\"inside!\"").await.unwrap();
        assert_eq!(fs::read_to_string(&absolute).unwrap(), "outside");
        assert_eq!(files.call("get", "link", "").await.unwrap(), "inside!");
        files.call("delete", "../../../secret", "").await.unwrap();
        assert!(absolute.exists() && !root.join("secret").exists());
        assert!(
            LocalFiles::open(Path::new("/proc/self/x"), std::sync::Arc::clone(&files.0.world))
                .is_err()
        );
    }
}
