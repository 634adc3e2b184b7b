//! The description of the block.

use crate::api::{self, pending::Marks};
use outrigger_kernel::BoxFuture;
use outrigger_keyspace::Space;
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

    fn open(&self, host: &Host, space: &Space) {
        host.part().get_or_init(|| Marks::open(space));
    }

    fn closed<'a>(&self, host: &'a Host) -> BoxFuture<'a, ()> {
        host.part().get().into_iter().for_each(|marks: &Marks| marks.closed.cancel());
        Box::pin(async {})
    }

    fn own_problems(&self, host: &Host) -> Vec<ListedProblem> {
        api::problems::problems(host)
    }
}
