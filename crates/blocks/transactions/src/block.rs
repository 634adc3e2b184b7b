//! The description of the block, and its part in the life of an app.

use crate::{
    Coordinator, api,
    command::Command,
    tables::{TRANSACTIONS, Transaction},
};
use outrigger_command::CommandSet;
use outrigger_kernel::{BoxFuture, StorageName, Wall};
use outrigger_keyspace::{Space, StoreFault};
use outrigger_server::{
    Block, Blocks, Description, FromStore, Host,
    ownership::{Owned, Ownership, StoredRow},
    problems::{Apps, ListedProblem},
    quotes::{self, ERASED},
    recovery::{Ruling, RulingError, Unfinished},
    roles::{Diagnostics, Erasure, Lifecycle, Recovery, Roles, Scaling, Storage},
};
use std::{sync::Arc, time::Duration};

/// How long a runtime that stops waits for its transactions, after their requests have had their time.
const GRACE: Duration = Duration::from_secs(2);

/// The block of two-phase commit.
#[derive(Debug)]
pub struct TransactionsBlock;

struct Store(Space);

/// No request deletes the record of a transaction. Once it has ended, only its id and its decision are still needed.
fn erase_quotes(_: &(StorageName, String), record: &mut Transaction) {
    if record.due_ms > 0 {
        return;
    }
    let of_parties =
        record.parties.iter_mut().flat_map(|party| party.path.iter_mut().chain([&mut party.error]));
    for quote in of_parties.chain([&mut record.reason]).filter(|quote| !quote.is_empty()) {
        ERASED.clone_into(quote);
    }
}

impl Block for TransactionsBlock {
    fn describe(&self) -> Description {
        Description {
            name: "transactions",
            routes: api::ROUTES,
            errors: api::codes::ALL,
            commands: Some(CommandSet::of::<Command>()),
            tables: Some(0x0d00..=0x0dff),
            ..Description::default()
        }
    }

    fn roles(&self) -> Roles {
        Roles {
            lifecycle: Some(&Self),
            storage: Some(&Self),
            erasure: Some(&Self),
            diagnostics: Some(&Self),
            scaling: Some(&Self),
            recovery: Some(&Self),
            ..Roles::default()
        }
    }
}

impl Lifecycle for TransactionsBlock {
    fn open(&self, host: &Host, space: &Space) {
        host.part().get_or_init(|| Store(space.clone()));
    }

    fn reload<'a>(&self, host: &'a Arc<Host>, _: bool) -> BoxFuture<'a, ()> {
        if let Some(Store(space)) = host.part().get() {
            let participants = || Box::new(api::HostParticipants(Arc::downgrade(host)));
            host.part().get_or_init(|| {
                Coordinator::new(space, &host.storage_name(), outrigger_work::LEASE, participants())
            });
        }
        Box::pin(async {})
    }

    fn closed<'a>(&self, host: &'a Host) -> BoxFuture<'a, ()> {
        Box::pin(async {
            if let Some(coordinator) = host.part::<Coordinator>().get() {
                coordinator.close(GRACE).await;
            }
        })
    }
}

impl Storage for TransactionsBlock {
    fn ownership(&self, mut row: StoredRow<'_>) -> Owned {
        Ok(Ownership::of_app("transactions", row.text()?))
    }

    fn intake_tables(&self) -> Vec<u16> {
        vec![TRANSACTIONS.number()]
    }

    fn repair_times<'a>(
        &self,
        space: &'a Space,
        latest: Wall,
    ) -> BoxFuture<'a, Result<u64, StoreFault>> {
        Box::pin(crate::restored::repair_times(space, latest))
    }
}

impl Erasure for TransactionsBlock {
    fn erase_quotes<'a>(
        &self,
        space: &'a Space,
        _: &'static Blocks,
    ) -> BoxFuture<'a, Result<(), StoreFault>> {
        Box::pin(quotes::erase_in(
            space,
            &TRANSACTIONS,
            TRANSACTIONS.range(&()),
            erase_quotes,
            |_, _| None,
        ))
    }
}

impl Diagnostics for TransactionsBlock {
    fn own_problems(&self, host: &Host) -> Vec<ListedProblem> {
        api::foreign_branches(host)
    }

    fn stored_problems<'a>(
        &self,
        host: &'a Arc<Host>,
        apps: &'a Apps,
    ) -> FromStore<'a, ListedProblem> {
        Box::pin(api::problems(host, apps))
    }
}

impl Scaling for TransactionsBlock {
    fn backlog<'a>(&self, host: &'a Arc<Host>, app: &'a str) -> FromStore<'a, (&'static str, u64)> {
        Box::pin(async move {
            let Some(Store(space)) = host.part().get() else { return Ok(Vec::new()) };
            let app = StorageName::from_text(app);
            let open = crate::recovery::unsettled(space, &app).await?.len() as u64;
            Ok(if open > 0 { vec![("transactions", open)] } else { Vec::new() })
        })
    }
}

impl Recovery for TransactionsBlock {
    fn suspend<'a>(&self, space: &'a Space) -> BoxFuture<'a, Result<(), StoreFault>> {
        Box::pin(crate::restored::suspend(space))
    }

    fn unfinished<'a>(&self, space: &'a Space, max: usize) -> FromStore<'a, Unfinished> {
        Box::pin(crate::restored::unfinished(space, max))
    }

    fn rule<'a>(
        &self,
        space: &'a Space,
        work: &'a Unfinished,
        ruling: Ruling,
    ) -> BoxFuture<'a, Result<(), RulingError>> {
        Box::pin(crate::restored::rule(space, work, ruling))
    }
}
