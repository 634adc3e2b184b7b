//! Unix socket paths: the processes of a data folder use a socket in the folder itself, whose permissions protect it.
//!
//! Such a path has at most 107 bytes on Linux, and data folders lie deeper than that. A longer one is reached through
//! `/proc/self/fd/<folder>`, which names the folder by a handle.
//!
//! A socket can be removed while a process listens, by a person who tidies up or a tool that does: see
//! [`SocketPath::removed`].

mod removal;

use nix::unistd::geteuid;
use std::{
    ffi::{OsStr, OsString},
    fs::{self, File, Permissions},
    io,
    os::{fd::AsRawFd, unix::fs::PermissionsExt},
    path::{Path, PathBuf},
};
use tokio::net::{UnixDatagram, UnixListener, UnixStream};

const NAME: &str = "socket";
const NAME_BYTES_MAX: usize = 107;

/// Where a Unix socket is, or will be.
#[derive(Clone, Debug)]
pub struct SocketPath {
    folder: PathBuf,
    name: OsString,
}

/// A path short enough for a socket; good for as long as the handle is held.
struct ShortPath {
    path: PathBuf,
    _folder: Option<File>,
}

impl SocketPath {
    /// Where the processes that share the data folder `folder` meet.
    #[must_use]
    pub fn of_folder(folder: &Path) -> Self {
        Self::new(&folder.join(NAME))
    }

    /// The socket `path`, however long that is. It may be relative to where the process is now.
    #[must_use]
    pub fn new(path: &Path) -> Self {
        let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        let folder = path.parent().unwrap_or(Path::new("/")).to_owned();
        Self { folder, name: path.file_name().unwrap_or_default().to_owned() }
    }

    /// Listens, in socket of what is there from a process that is gone; only this user may connect. The caller must be the only
    /// one to listen there: the holder of the folder's lock, or the owner of the name.
    ///
    /// # Errors
    /// When the folder is not there or cannot be written.
    pub fn listen(&self) -> io::Result<UnixListener> {
        self.bind(|path| UnixListener::bind(path))
    }

    /// The same for single messages instead of connections.
    ///
    /// # Errors
    /// The same.
    pub fn receive(&self) -> io::Result<UnixDatagram> {
        self.bind(|path| UnixDatagram::bind(path))
    }

    fn bind<T>(&self, bind: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<T> {
        let unfinished = self.unfinished();
        remove_if_there(&self.folder.join(&unfinished))?;
        let short = self.reach(&unfinished)?;
        let listener = bind(&short.path)?;
        fs::set_permissions(&short.path, Permissions::from_mode(0o600))?;
        // Under its own name only now: until here it does not listen yet, or others could reach it.
        fs::rename(self.folder.join(unfinished), self.path())?;
        Ok(listener)
    }

    fn exists(&self) -> bool {
        fs::symlink_metadata(self.path()).is_ok()
    }

    /// Removes the socket; the same holds as for [`SocketPath::listen`].
    pub fn remove(&self) {
        if let Err(error) = remove_if_there(&self.path()) {
            tracing::debug!(%error, "a socket was not removed");
        }
    }

    /// Connects to the process that listens.
    ///
    /// # Errors
    /// When none does.
    pub async fn connect(&self) -> io::Result<UnixStream> {
        let socket = self.reach(&self.name)?;
        UnixStream::connect(&socket.path).await
    }

    fn path(&self) -> PathBuf {
        self.folder.join(&self.name)
    }

    fn unfinished(&self) -> OsString {
        let mut name = self.name.clone();
        name.push(".new");
        name
    }

    fn reach(&self, name: &OsStr) -> io::Result<ShortPath> {
        let path = self.folder.join(name);
        if path.as_os_str().len() <= NAME_BYTES_MAX {
            return Ok(ShortPath { path, _folder: None });
        }
        let folder = File::open(&self.folder)?;
        let path = Path::new("/proc/self/fd").join(folder.as_raw_fd().to_string()).join(name);
        Ok(ShortPath { path, _folder: Some(folder) })
    }
}

fn remove_if_there(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// The user whose process is at the other end, if it is another one: asked first of every connection.
///
/// # Errors
/// When the system does not say.
pub(crate) fn foreign_user(stream: &UnixStream) -> io::Result<Option<u32>> {
    let uid = stream.peer_cred()?.uid();
    Ok((uid != geteuid().as_raw()).then_some(uid))
}

#[cfg(test)]
mod tests {
    use super::{NAME, SocketPath, foreign_user};
    use std::{
        fs,
        os::unix::{ffi::OsStrExt, fs::PermissionsExt},
        path::PathBuf,
    };
    use tokio::net::UnixStream;

    async fn meets_in(folder: PathBuf) {
        fs::create_dir_all(&folder).unwrap();
        let socket = SocketPath::of_folder(&folder);
        assert!(socket.connect().await.is_err(), "no process is there");
        let listener = socket.listen().unwrap();
        let mode = fs::metadata(folder.join(NAME)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        assert!(!folder.join("socket.new").exists());
        let (one, other) = tokio::join!(socket.connect(), listener.accept());
        let ends: [UnixStream; 2] = [one.unwrap(), other.unwrap().0];
        for end in &ends {
            assert_eq!(foreign_user(end).unwrap(), None);
        }
        drop(listener);
        assert!(socket.exists(), "a process that dies leaves the name behind");
        assert!(socket.connect().await.is_err(), "and none listens there");
        let again = socket.listen().unwrap();
        let (one, other) = tokio::join!(socket.connect(), again.accept());
        drop((one.unwrap(), other.unwrap()));
        socket.remove();
        assert!(!socket.exists());
    }

    #[tokio::test]
    async fn processes_meet_in_a_folder() {
        let folder = tempfile::tempdir().unwrap();
        meets_in(folder.path().join("data")).await;
    }

    #[tokio::test]
    async fn processes_meet_in_a_deep_folder() {
        let folder = tempfile::tempdir().unwrap();
        let mut deep = folder.path().to_owned();
        while deep.as_os_str().as_bytes().len() < 600 {
            deep.push("a-folder-with-a-long-name");
        }
        meets_in(deep).await;
    }

    #[tokio::test]
    async fn the_length_at_which_names_get_too_long() {
        let folder = tempfile::tempdir().unwrap();
        let base = folder.path().as_os_str().as_bytes().len();
        for length in 90..=112 {
            let padding = length - base - 1 - "/socket.new".len();
            meets_in(folder.path().join("x".repeat(padding))).await;
        }
    }
}
