//! The description of the block, and its part in the life of an app.

use crate::{
    api::{self, Duties, Store},
    command::Command,
    engine::EXTENSION,
};
use outrigger_command::CommandSet;
use outrigger_kernel::BoxFuture;
use outrigger_keyspace::Space;
use outrigger_server::{
    Block, Description, FromStore, Host,
    ownership::{Owned, Ownership, StoredRow},
    problems::{Apps, ListedProblem},
    roles::{Diagnostics, Lifecycle, Roles, Storage},
};
use outrigger_workflow::Workflows;
use std::{sync::Arc, time::Duration};

/// The block of sagas, and of what starts workflows.
#[derive(Debug)]
pub struct SagasBlock;

impl Block for SagasBlock {
    fn describe(&self) -> Description {
        Description {
            name: "sagas",
            routes: api::ROUTES,
            errors: api::codes::ALL,
            commands: Some(CommandSet::of::<Command>()),
            tables: Some(0x0c00..=0x0cff),
            ..Description::default()
        }
    }

    fn roles(&self) -> Roles {
        Roles {
            lifecycle: Some(&Self),
            storage: Some(&Self),
            diagnostics: Some(&Self),
            recovery: Some(&Self),
            ..Roles::default()
        }
    }
}

impl Lifecycle for SagasBlock {
    fn open(&self, host: &Host, space: &Space) {
        // Announcements are encrypted in any other.
        let space = Workflows::of(host).map_or(space, Workflows::space);
        host.part().get_or_init(|| Store(space.clone()));
        if let Some(workflows) = Workflows::of(host) {
            let _engine = workflows.extension(EXTENSION);
            // Each reload adds those of its documents.
            workflows.add_first_names([]);
        }
    }

    fn reload<'a>(&self, host: &'a Arc<Host>, _: bool) -> BoxFuture<'a, ()> {
        Box::pin(async {
            if let Some(Store(space)) = host.part().get() {
                Duties::reload(host, space).await;
            }
        })
    }

    fn drain<'a>(&self, host: &'a Host, _: Duration) -> BoxFuture<'a, ()> {
        Box::pin(async {
            if let Some(duties) = Duties::of(host) {
                duties.stop(host).await;
            }
        })
    }

    fn closed<'a>(&self, host: &'a Host) -> BoxFuture<'a, ()> {
        if let Some(duties) = Duties::of(host) {
            duties.sagas.close();
        }
        Box::pin(async {})
    }
}

impl Storage for SagasBlock {
    fn ownership(&self, mut row: StoredRow<'_>) -> Owned {
        Ok(Ownership::of_app("workflows", row.text()?))
    }
}

impl Diagnostics for SagasBlock {
    fn stored_problems<'a>(
        &self,
        host: &'a Arc<Host>,
        apps: &'a Apps,
    ) -> FromStore<'a, ListedProblem> {
        Box::pin(api::problems(host, apps))
    }
}
