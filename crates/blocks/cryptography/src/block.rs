//! The description of the block.

use crate::api;
use outrigger_server::{Block, Description, factory::Factory};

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

    fn factories(&self) -> &'static [&'static dyn Factory] {
        &[&api::factory::CryptoFactory]
    }
}
