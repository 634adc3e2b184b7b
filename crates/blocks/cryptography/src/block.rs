//! The description of the block.

use crate::api;
use outrigger_server::{
    Block, Description,
    factory::Factory,
    roles::{ComponentTypes, Roles},
};

/// The block of encryption with keys that the app never sees.
#[derive(Debug)]
pub struct CryptographyBlock;

impl Block for CryptographyBlock {
    fn describe(&self) -> Description {
        Description {
            name: "cryptography",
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

impl ComponentTypes for CryptographyBlock {
    fn factories(&self) -> &'static [&'static dyn Factory] {
        &[&api::factory::CryptoFactory]
    }
}
