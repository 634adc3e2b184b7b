//! Component types: their block, how they are served, and where their external system is.
//!
//! The table lists the common types, to answer three questions before anything is connected: is this a type at all, or
//! a typo; does it need an external system; and is that system supposed to run on this machine, so that Outrigger's
//! built-in implementation may replace a missing one.

pub(crate) mod address;
mod table;

pub use crate::component::addresses;
pub use address::{HostPort, addresses_in};
pub use table::ALL;

/// A block of the API, by the first part of a component's type.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Block {
    /// `state`.
    State,
    /// `pubsub`.
    Pubsub,
    /// `bindings`.
    Bindings,
    /// `secretstores`.
    SecretStores,
    /// `configuration`.
    Configuration,
    /// `lock`.
    Lock,
    /// `crypto`.
    Crypto,
    /// `conversation`.
    Conversation,
    /// `middleware`.
    Middleware,
    /// `nameresolution`.
    NameResolution,
    /// `workflow`.
    Workflow,
}

impl Block {
    /// All blocks.
    pub const ALL: [Self; 11] = [
        Self::State,
        Self::Pubsub,
        Self::Bindings,
        Self::SecretStores,
        Self::Configuration,
        Self::Lock,
        Self::Crypto,
        Self::Conversation,
        Self::Middleware,
        Self::NameResolution,
        Self::Workflow,
    ];

    /// The first part of this block's type names.
    #[must_use]
    pub fn prefix(self) -> &'static str {
        match self {
            Self::State => "state",
            Self::Pubsub => "pubsub",
            Self::Bindings => "bindings",
            Self::SecretStores => "secretstores",
            Self::Configuration => "configuration",
            Self::Lock => "lock",
            Self::Crypto => "crypto",
            Self::Conversation => "conversation",
            Self::Middleware => "middleware",
            Self::NameResolution => "nameresolution",
            Self::Workflow => "workflow",
        }
    }

    /// The block of a type name such as `state.redis`, whether the type is known or not.
    #[must_use]
    pub fn of(type_name: &str) -> Option<Self> {
        let (prefix, rest) = type_name.split_once('.')?;
        if rest.is_empty() {
            return None;
        }
        Self::ALL.into_iter().find(|block| block.prefix().eq_ignore_ascii_case(prefix))
    }
}

/// How a component type is served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Provision {
    /// Outrigger, durably, from its own engine (`state.outrigger`).
    Engine,
    /// Outrigger, from memory: gone when the process ends (`state.in-memory`).
    Memory,
    /// Outrigger, from local resources: a file, the environment, a clock (`secretstores.local.file`).
    Local,
    /// A database in one file of this machine (`state.sqlite`): no server to reach, so Outrigger's engine can stand in.
    SingleFile,
    /// A server somewhere, whose address the component gives.
    Server,
    /// A cloud's service, reached by account rather than by address.
    Cloud,
}

/// A known component type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ComponentType {
    /// `state.redis`.
    pub name: &'static str,
    /// Its block.
    pub block: Block,
    /// How it is served.
    pub provision: Provision,
    /// The settings that hold addresses of servers; any of them may be given.
    pub address_settings: &'static [&'static str],
    /// The port when an address gives none.
    pub port: u16,
}

impl ComponentType {
    /// Whether the type needs an external server or cloud service.
    #[must_use]
    pub fn is_external(&self) -> bool {
        matches!(self.provision, Provision::Server | Provision::Cloud)
    }
}

/// The known type called `type_name`, in any case.
#[must_use]
pub fn find(type_name: &str) -> Option<&'static ComponentType> {
    ALL.iter().find(|entry| entry.name.eq_ignore_ascii_case(type_name))
}

#[cfg(test)]
mod tests {
    use super::{ALL, Block, Provision, find};
    use std::collections::BTreeSet;

    #[test]
    fn the_table_is_consistent() {
        let names: BTreeSet<&str> = ALL.iter().map(|known| known.name).collect();
        assert_eq!(names.len(), ALL.len());
        for known in ALL {
            assert_eq!(Block::of(known.name), Some(known.block), "{}", known.name);
            assert_eq!(known.name, known.name.to_lowercase());
            let has_address = !known.address_settings.is_empty();
            assert!(!has_address || known.provision == Provision::Server, "{}", known.name);
        }
    }

    #[test]
    fn known_and_unknown() {
        assert_eq!(find("State.Redis").unwrap().block, Block::State);
        assert!(find("state.redis").unwrap().is_external());
        assert!(!find("state.in-memory").unwrap().is_external());
        assert!(find("state.mine").is_none());
        assert_eq!(Block::of("state.mine"), Some(Block::State));
        assert_eq!(Block::of("state."), None);
        assert_eq!(Block::of("sate.redis"), None);
    }
}
