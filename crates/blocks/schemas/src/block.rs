//! The description of the block, and its part in the life of an app.

use crate::{Checker, Registry, api, command::Command};
use outrigger_command::CommandSet;
use outrigger_keyspace::Space;
use outrigger_server::{
    Block, Description, Host,
    roles::{Lifecycle, Roles},
};
use std::sync::Arc;

/// The block of the schema registry.
#[derive(Debug)]
pub struct SchemasBlock;

impl Block for SchemasBlock {
    fn describe(&self) -> Description {
        Description {
            name: "schemas",
            routes: api::ROUTES,
            errors: api::codes::ALL,
            commands: Some(CommandSet::of::<Command>()),
            tables: Some(0x0800..=0x08ff),
            ..Description::default()
        }
    }

    fn roles(&self) -> Roles {
        Roles { lifecycle: Some(&Self), ..Roles::default() }
    }
}

impl Lifecycle for SchemasBlock {
    fn open(&self, host: &Host, space: &Space) {
        host.part().get_or_init(|| Arc::new(Checker::new(Registry::new(space.clone()))));
    }
}
