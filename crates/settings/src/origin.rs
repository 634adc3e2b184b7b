//! [`Origin`]: what has set a value, so that a message can name the flag, the variable or the file.

use std::{fmt, path::PathBuf};

/// The source of a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// A settings file.
    File(PathBuf),
    /// A variable.
    Variable(String),
    /// A flag of the command line.
    Flag(String),
    /// A multi-app file; the text names the entry.
    RunFile(String),
    /// The name that the program was started under.
    Program(&'static str),
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path) => write!(f, "file {}", path.display()),
            Self::Variable(name) => write!(f, "variable {name}"),
            Self::Flag(name) => write!(f, "flag --{name}"),
            Self::RunFile(entry) => f.write_str(entry),
            Self::Program(name) => write!(f, "started as {name}"),
        }
    }
}
