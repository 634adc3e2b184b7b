//! The description of the block.

use crate::api;
use outrigger_server::{Block, Description, Host, problems::ListedProblem};

/// The block of state stores.
#[derive(Debug)]
pub struct StateBlock;

impl Block for StateBlock {
    fn describe(&self) -> Description {
        Description {
            name: "state",
            routes: api::ROUTES,
            rpcs: api::RPCS,
            errors: api::codes::ALL,
            metrics: crate::metrics::DECLARED,
            tables: Some(0x0100..=0x01ff),
            ..Description::default()
        }
    }

    fn own_problems(&self, host: &Host) -> Vec<ListedProblem> {
        api::problems::problems(host)
    }
}
