//! The description of the block.

use crate::{api, command::Command};
use outrigger_command::CommandSet;
use outrigger_server::{
    Block, Description,
    factory::Factory,
    roles::{ComponentTypes, Roles},
};

/// The block of locks, sessions, barriers and groups.
#[derive(Debug)]
pub struct LocksBlock;

impl Block for LocksBlock {
    fn describe(&self) -> Description {
        Description {
            name: "locks",
            routes: api::ROUTES,
            rpcs: api::RPCS,
            errors: api::codes::ALL,
            metrics: crate::metrics::DECLARED,
            commands: Some(CommandSet::of::<Command>()),
            ..Description::default()
        }
    }

    fn roles(&self) -> Roles {
        Roles { component_types: Some(&Self), ..Roles::default() }
    }
}

impl ComponentTypes for LocksBlock {
    fn factories(&self) -> &'static [&'static dyn Factory] {
        &[&api::factory::LockFactory]
    }
}
