//! How a crate contributes commands to the command line.

use crate::{Context, failure::Failure};
use clap::{ArgMatches, Command, Subcommand};
use std::{pin::Pin, process::ExitCode};

/// The end of a command: its exit code, or a failure to report.
pub type Outcome = Result<ExitCode, Failure>;

/// A command that has been parsed, and waits for its context.
pub type Parsed = Box<dyn FnOnce(Context) -> Pin<Box<dyn Future<Output = Outcome>>>>;

/// An enum with a variant for each top-level command of a block.
pub trait Commands: Subcommand + 'static {
    /// Runs the command.
    fn run(self, context: Context) -> impl Future<Output = Outcome>;
}

/// [`Commands`] of any type.
#[derive(Clone, Copy, Debug)]
pub struct CommandSet {
    /// Adds the commands to the command line.
    pub add_to: fn(Command) -> Command,
    /// Whether one of the commands has this name.
    pub has: fn(&str) -> bool,
    /// Reads the arguments of one of the commands.
    pub parse: fn(&ArgMatches) -> Result<Parsed, clap::Error>,
}

impl CommandSet {
    /// The commands of the enum `C`.
    #[must_use]
    pub fn of<C: Commands>() -> Self {
        Self {
            add_to: C::augment_subcommands,
            has: C::has_subcommand,
            parse: |matches| {
                let command = C::from_arg_matches(matches)?;
                Ok(Box::new(|context| Box::pin(command.run(context))))
            },
        }
    }
}
