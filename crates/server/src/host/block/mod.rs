//! [`Block`]: what a capability of the runtime tells about itself, and [`Blocks`]: the list of them that a runtime serves.

pub mod roles;

use crate::{
    errors::Entry,
    factory::Factory,
    grpc::{Methods, Rpc},
    http::route::{Route, Table},
    metrics::Declared,
};
use outrigger_command::CommandSet;
use roles::{
    Callbacks, ComponentTypes, Diagnostics, Erasure, Lifecycle, Queues, Recovery, Roles, Scaling,
    Storage,
};
use std::{collections::BTreeSet, fmt, ops::RangeInclusive};

/// The parts of a block that the server and the reference pages list.
#[derive(Clone, Debug, Default)]
pub struct Description {
    /// The block's name, in lower case.
    pub name: &'static str,
    /// Its HTTP routes. Of two that match a request, the earlier one serves it.
    pub routes: &'static [&'static [Route]],
    /// Its gRPC methods.
    pub rpcs: &'static [&'static [Rpc]],
    /// Its error codes.
    pub errors: &'static [&'static Entry],
    /// Its metrics.
    pub metrics: &'static [Declared],
    /// The gauges that [`Diagnostics::gauges`] returns.
    pub gauges: &'static [Declared],
    /// Its commands.
    pub commands: Option<CommandSet>,
    /// The table numbers that it may use in the key space.
    pub tables: Option<RangeInclusive<u16>>,
}

/// A capability of the runtime, such as state or jobs.
pub trait Block: Sync {
    /// Lists the block's parts.
    fn describe(&self) -> Description;

    /// Lists the [roles] that the block implements.
    fn roles(&self) -> Roles;
}

/// The blocks of a runtime, with the tables in which their routes and methods are found.
pub struct Blocks {
    all: Vec<&'static dyn Block>,
    /// The roles of each of `all`.
    roles: Vec<Roles>,
    pub(crate) routes: Table,
    pub(crate) methods: Methods,
}

impl Blocks {
    /// Exactly these blocks.
    pub(crate) fn of(all: Vec<&'static dyn Block>) -> Self {
        let described = || all.iter().map(|block| block.describe());
        let routes = Table::new(described().flat_map(|block| block.routes).copied().flatten());
        let methods = Methods::new(described().flat_map(|block| block.rpcs).copied().flatten());
        let roles = all.iter().map(|block| block.roles()).collect();
        Self { all, roles, routes, methods }
    }

    /// Every block.
    pub fn iter(&self) -> impl Iterator<Item = &'static dyn Block> + '_ {
        self.all.iter().copied()
    }

    /// The description of every block.
    pub fn descriptions(&self) -> impl Iterator<Item = Description> + '_ {
        self.iter().map(Block::describe)
    }

    /// The parts of the API, as allow and deny lists name them.
    #[must_use]
    pub fn api_names(&self) -> Vec<&'static str> {
        let names: BTreeSet<_> = self.api_versions().into_iter().map(|(name, _)| name).collect();
        names.into_iter().collect()
    }

    /// Those parts, once with each version in which they are served.
    #[must_use]
    pub fn api_versions(&self) -> Vec<(&'static str, &'static str)> {
        let routes = self
            .routes
            .all()
            .map(|(_, version, api)| (api, crate::http::route::short_version(version)));
        let versions: BTreeSet<_> = routes.chain(self.methods.apis()).collect();
        versions.into_iter().collect()
    }

    /// The route table.
    #[must_use]
    pub fn routes(&self) -> &Table {
        &self.routes
    }

    /// The factory of a component type.
    #[must_use]
    pub fn factory(&self, type_name: &str) -> Option<&'static dyn Factory> {
        let (block, _) = type_name.split_once('.').unwrap_or((type_name, ""));
        self.factory_naming(type_name).or_else(|| self.factory_naming(&format!("{block}.*")))
    }

    /// The factory that has exactly this text among its types.
    #[must_use]
    pub fn factory_naming(&self, text: &str) -> Option<&'static dyn Factory> {
        let mut factories = self.component_types().flat_map(|block| block.factories()).copied();
        factories.find(|factory| {
            factory.types().iter().any(|type_name| type_name.eq_ignore_ascii_case(text))
        })
    }
}

/// The blocks that have a role, in the order of the list.
impl Blocks {
    /// Those with the role [`ComponentTypes`].
    pub fn component_types(&self) -> impl Iterator<Item = &'static dyn ComponentTypes> + '_ {
        self.roles.iter().filter_map(|roles| roles.component_types)
    }

    /// Those with the role [`Lifecycle`].
    pub fn lifecycle(&self) -> impl Iterator<Item = &'static dyn Lifecycle> + '_ {
        self.roles.iter().filter_map(|roles| roles.lifecycle)
    }

    /// Those with the role [`Callbacks`].
    pub fn callbacks(&self) -> impl Iterator<Item = &'static dyn Callbacks> + '_ {
        self.roles.iter().filter_map(|roles| roles.callbacks)
    }

    /// Those with the role [`Queues`].
    pub fn queues(&self) -> impl Iterator<Item = &'static dyn Queues> + '_ {
        self.roles.iter().filter_map(|roles| roles.queues)
    }

    /// Those with the role [`Storage`].
    pub fn storage(&self) -> impl Iterator<Item = &'static dyn Storage> + '_ {
        self.roles.iter().filter_map(|roles| roles.storage)
    }

    /// Those with the role [`Erasure`].
    pub fn erasure(&self) -> impl Iterator<Item = &'static dyn Erasure> + '_ {
        self.roles.iter().filter_map(|roles| roles.erasure)
    }

    /// Those with the role [`Diagnostics`].
    pub fn diagnostics(&self) -> impl Iterator<Item = &'static dyn Diagnostics> + '_ {
        self.roles.iter().filter_map(|roles| roles.diagnostics)
    }

    /// Those with the role [`Scaling`].
    pub fn scaling(&self) -> impl Iterator<Item = &'static dyn Scaling> + '_ {
        self.roles.iter().filter_map(|roles| roles.scaling)
    }

    /// Those with the role [`Recovery`].
    pub fn recovery(&self) -> impl Iterator<Item = &'static dyn Recovery> + '_ {
        self.roles.iter().filter_map(|roles| roles.recovery)
    }
}

impl fmt::Debug for Blocks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.descriptions().map(|block| block.name)).finish()
    }
}
