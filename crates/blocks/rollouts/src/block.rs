//! The description of the block, and its part in start and drain.

use crate::{api, command::Command, follow::Follower, store::Rollouts, tables::Phase};
use outrigger_command::CommandSet;
use outrigger_kernel::{BoxFuture, StorageName, Wall};
use outrigger_keyspace::{KeyRange, Space};
use outrigger_server::{
    Block, Description, FromStore, Host,
    calls::presence::StandbyKnown,
    ownership::{Owned, Ownership, StoredRow},
    problems::{Apps, ListedProblem, Severity},
    roles::{Diagnostics, Lifecycle, Roles, Storage},
    storage_name,
};
use std::{sync::Arc, time::Duration};
use tokio_util::sync::CancellationToken;

/// How long a runtime that starts waits to learn of rollouts, before it takes work.
const FIRST_READ: Duration = Duration::from_secs(3);
/// How long a rollback is listed as a problem.
const LISTED_FOR: Duration = Duration::from_secs(3_600);

/// The block of rollouts.
#[derive(Debug)]
pub struct RolloutsBlock;

/// Ends the follower.
struct Following(CancellationToken);

impl Block for RolloutsBlock {
    fn describe(&self) -> Description {
        Description {
            name: "rollouts",
            routes: api::ROUTES,
            errors: api::codes::ALL,
            commands: Some(CommandSet::of::<Command>()),
            tables: Some(0x1100..=0x11ff),
            ..Description::default()
        }
    }

    fn roles(&self) -> Roles {
        Roles {
            lifecycle: Some(&Self),
            storage: Some(&Self),
            diagnostics: Some(&Self),
            ..Roles::default()
        }
    }
}

impl Lifecycle for RolloutsBlock {
    fn open(&self, host: &Host, space: &Space) {
        host.part().get_or_init(|| Rollouts(space.clone()));
        host.part().get_or_init(StandbyKnown::default);
    }

    fn reload<'a>(&self, host: &'a Arc<Host>, _: bool) -> BoxFuture<'a, ()> {
        Box::pin(async {
            let stop = CancellationToken::new();
            let (Some(rollouts), Ok(())) =
                (Rollouts::of(host), host.part().set(Following(stop.clone())))
            else {
                return;
            };
            let follower = Follower::new(host, rollouts.clone());
            drop(rollouts.0.unless_unavailable(FIRST_READ, follower.read()).await);
            host.part().get_or_init(StandbyKnown::default).0.cancel();
            drop(host.world.spawn(
                "rollouts",
                Box::pin(
                    async move { _ = stop.run_until_cancelled(Box::pin(follower.run())).await },
                ),
            ));
        })
    }

    fn close<'a>(&self, host: &'a Host) -> BoxFuture<'a, ()> {
        if let Some(Following(stop)) = host.part().get() {
            stop.cancel();
        }
        Box::pin(async {})
    }
}

impl Storage for RolloutsBlock {
    fn ownership(&self, mut row: StoredRow<'_>) -> Owned {
        let namespace = row.text()?;
        Ok(Ownership::of_app("rollouts", storage_name(&namespace, &row.text()?)))
    }

    fn read_by_callers(&self, namespace: &str) -> Option<KeyRange> {
        Some(crate::store::of_namespace(namespace))
    }
}

impl Diagnostics for RolloutsBlock {
    fn stored_problems<'a>(
        &self,
        host: &'a Arc<Host>,
        apps: &'a Apps,
    ) -> FromStore<'a, ListedProblem> {
        Box::pin(async move {
            let Some(rollouts) = Rollouts::of(host) else { return Ok(Vec::new()) };
            let (stored, _) = rollouts.all().await?;
            let mut problems = Vec::new();
            for ((namespace, id), rollout) in stored {
                let app = StorageName::new(&namespace, &id);
                let since = Wall(rollout.since_ms);
                let is_listed = rollout.phase() == Phase::RolledBack
                    && apps.contains(&app)
                    && rollouts.0.now().since(since) < LISTED_FOR;
                if is_listed {
                    let what = format!("the version {} was rolled back", rollout.version);
                    let problem = ListedProblem::new(Severity::Warning, "rolled-back", &app, what)
                        .since(since)
                        .cause(rollout.cause())
                        .next(format!("stop its instances; outrigger rollout status {id}"));
                    problems.push(problem);
                }
            }
            Ok(problems)
        })
    }
}
