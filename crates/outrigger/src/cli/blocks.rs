//! The commands that blocks contribute.

use clap::{ArgMatches, Command, Error, FromArgMatches, Subcommand, error::ErrorKind};
use outrigger_command::{CommandSet, Context, Outcome, Parsed};
use outrigger_node::BLOCKS;
use std::{fmt, pin::Pin};

/// A command of any block.
pub(super) struct BlockCommand(Parsed);

fn sets() -> impl Iterator<Item = CommandSet> {
    BLOCKS.descriptions().filter_map(|block| block.commands)
}

impl BlockCommand {
    pub(super) fn run(self, context: Context) -> Pin<Box<dyn Future<Output = Outcome>>> {
        self.0(context)
    }
}

impl FromArgMatches for BlockCommand {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, Error> {
        let set = sets().find(|set| matches.subcommand_name().is_some_and(set.has));
        let set = set.ok_or_else(|| Error::new(ErrorKind::InvalidSubcommand))?;
        (set.parse)(matches).map(Self)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), Error> {
        Self::from_arg_matches(matches).map(|parsed| *self = parsed)
    }
}

impl Subcommand for BlockCommand {
    fn augment_subcommands(command: Command) -> Command {
        sets().fold(command, |command, set| (set.add_to)(command))
    }

    fn augment_subcommands_for_update(command: Command) -> Command {
        Self::augment_subcommands(command)
    }

    fn has_subcommand(name: &str) -> bool {
        sets().any(|set| (set.has)(name))
    }
}

impl fmt::Debug for BlockCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("BlockCommand")
    }
}
