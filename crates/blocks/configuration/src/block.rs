//! The description of the block, and its part in the life of an app.

use crate::{api, command::Command};
use outrigger_command::{CommandSet, failure::Failure};
use outrigger_server::{
    Block, Components, Description, Host,
    factory::{Assembly, Factory},
    ownership::{Owned, Owner, Ownership, StoredRow},
    problems::ListedProblem,
    roles::{Callbacks, ComponentTypes, Diagnostics, Lifecycle, Roles, Storage},
};
use std::sync::Arc;

/// The block of configuration and feature flags.
#[derive(Debug)]
pub struct ConfigurationBlock;

impl Block for ConfigurationBlock {
    fn describe(&self) -> Description {
        Description {
            name: "configuration",
            routes: api::ROUTES,
            rpcs: api::RPCS,
            errors: api::codes::ALL,
            metrics: crate::metrics::DECLARED,
            commands: Some(CommandSet::of::<Command>()),
            tables: Some(0x0500..=0x05ff),
            ..Description::default()
        }
    }

    fn roles(&self) -> Roles {
        Roles {
            component_types: Some(&Self),
            lifecycle: Some(&Self),
            callbacks: Some(&Self),
            storage: Some(&Self),
            diagnostics: Some(&Self),
            ..Roles::default()
        }
    }
}

impl ComponentTypes for ConfigurationBlock {
    fn factories(&self) -> &'static [&'static dyn Factory] {
        &[&api::factory::ConfigurationFactory]
    }

    fn assembled(&self, assembly: &mut Assembly<'_>) -> Result<(), Failure> {
        let notice = api::flags::hidden::reload_notice(assembly);
        assembly.notices.extend(notice);
        Ok(())
    }
}

impl Lifecycle for ConfigurationBlock {
    fn use_components(&self, host: &Arc<Host>, components: &Components) {
        api::flags::connect(components, &host.world);
        api::flags::hidden::preload(components);
        if let Some(app) = &host.app {
            app.on_response(api::flags::response_hook(Arc::downgrade(host)));
        }
        api::Feeds::of(host).use_components(components);
    }
}

impl Callbacks for ConfigurationBlock {
    fn is_callback(
        &self,
        host: &outrigger_server::Host,
        path: &outrigger_server::FoldedPath,
    ) -> Option<bool> {
        let store =
            path.as_str().strip_prefix("configuration/").and_then(|rest| rest.split_once('/'));
        let is_known = |(name, _): (&str, _)| {
            host.components
                .load()
                .of::<crate::api::ConfigurationComponent>()
                .keys()
                .any(|store_name| store_name.eq_ignore_ascii_case(name))
        };
        Some(store.is_some_and(is_known))
    }
}

impl Storage for ConfigurationBlock {
    fn ownership(&self, mut row: StoredRow<'_>) -> Owned {
        Ok(Ownership::new("configuration", row.text()?, Owner::Anyone))
    }

    fn intake_tables(&self) -> Vec<u16> {
        vec![crate::tables::CURRENT.number()]
    }
}

impl Diagnostics for ConfigurationBlock {
    fn own_problems(&self, host: &Host) -> Vec<ListedProblem> {
        api::flags::hidden::problems(host)
    }
}
