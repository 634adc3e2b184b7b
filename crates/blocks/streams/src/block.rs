//! The description of the block.

use crate::{api, command::Command};
use outrigger_command::CommandSet;
use outrigger_server::{
    Block, Description,
    ownership::{Owned, StoredRow},
    roles::{Roles, Storage},
};

/// The block of event streams.
#[derive(Debug)]
pub struct StreamsBlock;

impl Block for StreamsBlock {
    fn describe(&self) -> Description {
        Description {
            name: "streams",
            routes: api::ROUTES,
            errors: api::codes::ALL,
            commands: Some(CommandSet::of::<Command>()),
            tables: Some(0x0e00..=0x0eff),
            ..Description::default()
        }
    }

    fn roles(&self) -> Roles {
        Roles { storage: Some(&Self), ..Roles::default() }
    }
}

impl Storage for StreamsBlock {
    fn ownership(&self, mut row: StoredRow<'_>) -> Owned {
        let broker = row.text()?;
        Ok(outrigger_events::ownership_of_topic(&broker, &row.text()?))
    }
}
