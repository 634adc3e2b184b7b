//! The circumstances that a command runs in.

use crate::{
    Environment,
    client::Address,
    failure::Failure,
    running::{self, Running, RunningApp},
};
use outrigger_kernel::TokioWorld;
use std::{
    ffi::OsString,
    path::{Path, PathBuf},
    sync::Arc,
};

/// The environment that a command runs in.
#[derive(Clone, Debug)]
pub struct Context {
    /// The program name that the binary was started under.
    pub name: ProgramName,
    /// The environment variables of the process.
    pub environment: Environment,
    /// The settings file given with `--settings`.
    pub settings: Option<PathBuf>,
    /// The command line as given.
    pub line: String,
    /// Clocks, randomness and tasks.
    pub world: Arc<TokioWorld>,
    /// Finds the configuration store of this name in the data folder; without a name, that of the feature flags.
    pub store_in_folder: fn(&Self, Option<&str>) -> Result<Address, Failure>,
}

impl Context {
    /// The runtimes on this machine, oldest first.
    #[must_use]
    pub fn running(&self) -> Vec<Running> {
        running::all(&running::folder(&self.environment))
    }

    /// The apps of all runtimes on this machine.
    pub fn running_apps(&self) -> impl Iterator<Item = RunningApp> {
        self.running().into_iter().flat_map(|runtime| runtime.apps)
    }
}

/// The program name that the binary was started under.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProgramName {
    /// `outrigger`, or any unknown name.
    Outrigger,
    /// Dapr's CLI.
    Dapr,
    /// Dapr's sidecar.
    Daprd,
}

impl ProgramName {
    /// Detects the name from the first word of the command line.
    pub fn of(program: Option<&OsString>) -> Self {
        match program.and_then(|word| Path::new(word).file_stem()?.to_str()) {
            Some("daprd") => Self::Daprd,
            Some("dapr") => Self::Dapr,
            _ => Self::Outrigger,
        }
    }
}
