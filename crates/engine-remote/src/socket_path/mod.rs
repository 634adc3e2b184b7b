//! Unix socket paths: the processes of a data folder use a socket in the folder itself, whose permissions protect it.
//!
//! The folder may lie deeper than a socket address can say: see [`SocketFolder`].
//!
//! A socket can be removed while a process listens, by a person who tidies up or a tool that does: see
//! [`SocketPath::removed`].

mod removal;

use nix::unistd::geteuid;
use outrigger_platform::SocketFolder;
use std::{
    ffi::OsString,
    fs::{self, Permissions},
    io,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};
use tokio::net::{UnixDatagram, UnixListener, UnixStream};

const NAME: &str = "socket";

/// Where a Unix socket is, or will be.
#[derive(Clone, Debug)]
pub struct SocketPath {
    folder: PathBuf,
    name: OsString,
}

impl SocketPath {
    /// The socket of the data folder `folder`.
    #[must_use]
    pub fn of_folder(folder: &Path) -> Self {
        Self::new(&folder.join(NAME))
    }

    /// The socket at `path`, of any length. A relative path is resolved against the current directory.
    #[must_use]
    pub fn new(path: &Path) -> Self {
        let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        let folder = path.parent().unwrap_or(Path::new("/")).to_owned();
        Self { folder, name: path.file_name().unwrap_or_default().to_owned() }
    }

    /// Listens, replacing any socket left by a dead process; only this user may connect. The caller must be the only
    /// listener: the holder of the folder's lock, or the owner of the name.
    ///
    /// # Errors
    /// If the folder is missing or not writable.
    pub fn listen(&self) -> io::Result<UnixListener> {
        self.bind(|path| UnixListener::bind(path))
    }

    /// Like [`SocketPath::listen`], for datagrams.
    ///
    /// # Errors
    /// If the folder is missing or not writable.
    pub fn receive(&self) -> io::Result<UnixDatagram> {
        self.bind(|path| UnixDatagram::bind(path))
    }

    fn bind<T>(&self, bind: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<T> {
        let temporary_name = self.temporary_name();
        remove_if_exists(&self.folder.join(&temporary_name))?;
        let folder = SocketFolder::new(self.folder.clone());
        let short = folder.short_path(&temporary_name)?;
        let listener = bind(&short)?;
        fs::set_permissions(&short, Permissions::from_mode(0o600))?;
        // Renamed last, so that the socket never has its final name before it listens and has its permissions.
        fs::rename(self.folder.join(temporary_name), self.path())?;
        Ok(listener)
    }

    fn exists(&self) -> bool {
        fs::symlink_metadata(self.path()).is_ok()
    }

    /// Removes the socket. As for [`SocketPath::listen`], the caller must own it.
    pub fn remove(&self) {
        if let Err(error) = remove_if_exists(&self.path()) {
            tracing::debug!(%error, "a socket was not removed");
        }
    }

    /// Connects to the process that listens.
    ///
    /// # Errors
    /// If no process listens.
    pub async fn connect(&self) -> io::Result<UnixStream> {
        let folder = SocketFolder::new(self.folder.clone());
        UnixStream::connect(folder.short_path(&self.name)?).await
    }

    fn path(&self) -> PathBuf {
        self.folder.join(&self.name)
    }

    fn temporary_name(&self) -> OsString {
        let mut name = self.name.clone();
        name.push(".new");
        name
    }
}

fn remove_if_exists(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// The peer's user id, if it differs from this process's. Checked first on every connection.
///
/// # Errors
/// If the system does not report the peer's credentials.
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

    async fn check_socket_in(folder: PathBuf) {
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
    async fn a_socket_works_in_a_folder() {
        let folder = tempfile::tempdir().unwrap();
        check_socket_in(folder.path().join("data")).await;
    }

    #[tokio::test]
    async fn a_socket_works_in_a_deep_folder() {
        let folder = tempfile::tempdir().unwrap();
        let mut deep = folder.path().to_owned();
        while deep.as_os_str().as_bytes().len() < 600 {
            deep.push("a-folder-with-a-long-name");
        }
        check_socket_in(deep).await;
    }

    #[tokio::test]
    async fn a_socket_works_around_the_path_length_limit() {
        let folder = tempfile::tempdir().unwrap();
        let base = folder.path().as_os_str().as_bytes().len();
        for length in 90..=112 {
            let padding = length - base - 1 - "/socket.new".len();
            check_socket_in(folder.path().join("x".repeat(padding))).await;
        }
    }
}
