//! [`Launch`]: where the companion is found, and the environment and the folders that it gets.

use super::{CompanionError, PROGRAM, catalog::names_in};
use outrigger_kernel::{Deadline, World, within};
use outrigger_platform::ServiceManager;
use std::{
    collections::{BTreeMap, BTreeSet},
    env, fmt,
    fs::{self, DirBuilder},
    os::unix::fs::{DirBuilderExt, PermissionsExt},
    path::{self, Path, PathBuf},
    process::Stdio,
    time::Duration,
};
use tokio::process::Command;

/// How long the program may take to start. It is large, and the first start reads it from disk.
pub(super) const START_WITHIN: Duration = Duration::from_secs(30);
/// How the variables begin that hold the runtime's own tokens and keys. No component needs them.
const PRIVATE_VARIABLES: [&str; 3] = ["OUTRIGGER_", "DAPR_API_TOKEN", "APP_API_TOKEN"];
/// Where the socket goes if `TMPDIR` will not do. The last two are writable in a sidecar, and in other containers with a read-only root.
const SOCKET_PARENTS: [&str; 3] = ["/tmp", "/var/run/outrigger", "/dev/shm"];
const SOCKET_NAME: &str = "socket";
/// What fits into a socket address on every supported system.
const SOCKET_PATH_BYTES_MAX: usize = 103;

/// How the companion is started. Components with equal launches share one process.
#[derive(Clone, PartialEq, Eq)]
pub struct Launch {
    program: Option<PathBuf>,
    environment: BTreeMap<String, String>,
    folder: PathBuf,
}

impl Launch {
    /// `program` replaces the search. Cloud SDKs take their identity from `variables`, of which a later one replaces an earlier one.
    /// Relative paths in settings begin at `folder`.
    #[must_use]
    pub fn new(
        program: Option<PathBuf>,
        variables: impl IntoIterator<Item = (String, String)>,
        folder: &Path,
    ) -> Self {
        let mut environment = BTreeMap::new();
        environment.extend(variables);
        environment.retain(|name: &String, _| {
            !PRIVATE_VARIABLES.iter().any(|prefix| name.starts_with(prefix))
                && !ServiceManager::VARIABLES.contains(&name.as_str())
        });
        Self { program, environment, folder: Path::new(".").join(folder) }
    }

    /// The path of the program.
    ///
    /// # Errors
    /// If it is not installed.
    pub fn find(&self) -> Result<PathBuf, CompanionError> {
        if let Some(program) = &self.program {
            if !is_executable(program) {
                return Err(CompanionError::NoProgram(program.clone()));
            }
            return Ok(path::absolute(program)?);
        }

        // With a symbolic link, these two differ. The program of the same installation comes first.
        let installed =
            env::current_exe().ok().map(|runtime| runtime.canonicalize().unwrap_or(runtime));
        let called =
            env::args_os().next().map(PathBuf::from).filter(|path| path.components().count() > 1);
        let beside =
            installed.into_iter().chain(called).map(|runtime| runtime.with_file_name(PROGRAM));
        let folders = self.environment.get("PATH").into_iter().flat_map(env::split_paths);

        // A relative entry would run a file of whichever project is the current folder.
        let in_path =
            folders.filter(|folder| folder.is_absolute()).map(|folder| folder.join(PROGRAM));
        let found = beside.chain(in_path).find(|path| is_executable(path));
        Ok(path::absolute(found.ok_or(CompanionError::NotFound)?)?)
    }

    /// Asks the program for its types, in lowercase. A custom build has more than [`has_type`](super::has_type) knows.
    ///
    /// # Errors
    /// If it cannot be run.
    pub async fn types(&self, world: &dyn World) -> Result<BTreeSet<String>, CompanionError> {
        let running = self.command()?.arg("types").stdin(Stdio::null()).output();
        let output = within(world, Deadline::after(world, START_WITHIN), running).await;
        let output = output.map_err(|_| CompanionError::Unresponsive)??;
        if !output.status.success() {
            return Err(CompanionError::Ended(output.status));
        }
        Ok(names_in(&String::from_utf8_lossy(&output.stdout))
            .map(str::to_ascii_lowercase)
            .collect())
    }

    pub(super) fn command(&self) -> Result<Command, CompanionError> {
        let mut command = Command::new(self.find()?);
        command.env_clear().envs(&self.environment).current_dir(&self.folder);
        // Ctrl-C goes to the runtime's process group, and the runtime needs the companion until it has drained.
        command.process_group(0).kill_on_drop(true);
        Ok(command)
    }

    /// Makes a folder for the socket. The companion acts with the runtime's identity, so no other user may reach it.
    pub(super) fn socket_folder(&self, world: &dyn World) -> Result<SocketFolder, CompanionError> {
        let name = format!("{PROGRAM}-{:016x}", world.random());
        let preferred = self.environment.get("TMPDIR").map(String::as_str);
        for parent in preferred.into_iter().chain(SOCKET_PARENTS) {
            let folder = Path::new(parent).join(&name);
            if folder.is_absolute()
                && folder.join(SOCKET_NAME).as_os_str().len() <= SOCKET_PATH_BYTES_MAX
                && DirBuilder::new().mode(0o700).create(&folder).is_ok()
            {
                return Ok(SocketFolder(folder));
            }
        }
        Err(CompanionError::NoFolder)
    }
}

/// Without the variables, which hold credentials.
impl fmt::Debug for Launch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Launch({:?})", self.program)
    }
}

fn is_executable(path: &Path) -> bool {
    path.metadata()
        .is_ok_and(|metadata| metadata.is_file() && metadata.permissions().mode() & 0o111 != 0)
}

/// The private folder of one run of the program. Dropping it removes it.
pub(super) struct SocketFolder(PathBuf);

impl SocketFolder {
    pub(super) fn socket(&self) -> PathBuf {
        self.0.join(SOCKET_NAME)
    }
}

impl Drop for SocketFolder {
    fn drop(&mut self) {
        drop(fs::remove_dir_all(&self.0));
    }
}
