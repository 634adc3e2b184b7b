//! The description of the block.

use crate::api;
use outrigger_server::{
    Block, Description,
    factory::Factory,
    roles::{ComponentTypes, Roles},
};

/// The block of secret stores.
#[derive(Debug)]
pub struct SecretsBlock;

impl Block for SecretsBlock {
    fn describe(&self) -> Description {
        Description {
            name: "secrets",
            routes: api::ROUTES,
            rpcs: api::RPCS,
            errors: api::codes::ALL,
            metrics: crate::metrics::DECLARED,
            ..Description::default()
        }
    }

    fn roles(&self) -> Roles {
        Roles { component_types: Some(&Self), ..Roles::default() }
    }
}

impl ComponentTypes for SecretsBlock {
    fn factories(&self) -> &'static [&'static dyn Factory] {
        &[&api::factory::SecretFactory]
    }
}
