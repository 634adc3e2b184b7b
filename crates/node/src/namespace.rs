//! Keeps a node within its [range](crate::home) of the store: finds the range at the start, and refuses apps that belong elsewhere.

use crate::{Node, Notice};
use outrigger_kernel::{AppName, Deadline, namespace_or_default, within};
use outrigger_keyspace::Hold;
use outrigger_namespaces::{
    NamespaceError,
    api::problems::shared_ids,
    catalog,
    pods::{self, app_namespace},
    tables::COMMON,
};
use outrigger_server::placement::Isolation;
use outrigger_settings::node::DataLocation;
use std::{sync::Arc, time::Duration};

/// How long a start waits to learn its range from a store that it has reached.
const KNOWN_WITHIN: Duration = Duration::from_secs(5);

impl Node {
    /// Finds the range of this process, and follows the grants of its namespaces from now on.
    pub(crate) async fn follow_home(&self) -> Result<(), NamespaceError> {
        let Ok(Some(space)) = self.engines.durable() else { return Ok(()) };
        let home = &self.engines.home;
        let following = Arc::clone(home);
        let directory = Arc::clone(&self.directory);
        let store = space.whole();
        let is_remote = matches!(self.settings.data, DataLocation::Host(_));
        self.spawn_until_closed("namespace", async move {
            let Err(why) = following.follow(&store, &directory, is_remote).await;
            following.lose(why);
        });

        let has_reached_store = space.hold() != Hold::Unknown;
        if !has_reached_store {
            return Ok(());
        }
        within(&*self.world, Deadline::after(&*self.world, KNOWN_WITHIN), home.until_known())
            .await
            .unwrap_or(Ok(()))
    }

    /// A standby has no store until it takes over, so it reads its namespace from the database if a component of `host` needs that.
    /// `None` if that is not needed, or not possible.
    #[cfg(feature = "postgres")]
    pub(crate) async fn place_standby(&self, host: &outrigger_server::Host) -> Option<()> {
        use outrigger_engine_postgres::read_as_standby;
        use outrigger_keyspace::Record;
        use outrigger_namespaces::tables::Namespace;
        use outrigger_server::scoping::{Scoping, Undecided};

        let is_waiting =
            |scoping: &Arc<Scoping>| scoping.applies() == Err(Undecided::StoreUnreached);
        if !host.components.load().of::<Scoping>().values().any(is_waiting) {
            return None;
        }

        let home = &self.engines.home;
        let name = host.name().namespace();
        let stored = read_as_standby(&self.engines.database()?, &*self.world, &catalog::key(name))
            .await
            .ok()?;
        let row = Namespace::decode_record(stored.unwrap_or_default().into()).ok()?;
        let range = row.usable_range(name).ok()?;
        home.range.set(range).ok()?;

        let isolation = match range {
            COMMON => Isolation::Shared,
            _ => Isolation::Isolated { was_in_use: row.was_in_use },
        };
        home.placement.send_modify(|placement| placement.isolation = isolation);
        Some(())
    }

    /// Refuses an app that does not belong into the range of this process.
    pub(crate) async fn check_home(
        &self,
        namespace: &str,
        app_id: &str,
    ) -> Result<(), NamespaceError> {
        let namespace = namespace_or_default(namespace);
        let home = &self.engines.home;
        let Ok(Some(space)) = self.engines.durable() else { return Ok(()) };
        if let Some(pod) = &home.pod {
            let own = app_namespace(&pod.bound_to);
            return if own == namespace {
                Ok(())
            } else {
                Err(NamespaceError::Bound(own.to_owned()))
            };
        }

        // The store refuses such an app too, but only once it registers, and without ending it.
        if matches!(self.settings.data, DataLocation::Host(_))
            && space.hold() != Hold::Unknown
            && home.placement.borrow().isolation == Isolation::Shared
        {
            let store = space.whole();
            let checking = pods::check_not_among_pods(&store, AppName::new(namespace, app_id));
            let checked =
                within(&*self.world, Deadline::after(&*self.world, KNOWN_WITHIN), checking);
            if let Ok(Err(refusal @ NamespaceError::AmongPods { .. })) = checked.await {
                return Err(refusal);
            }
        }

        if home.namespaces.contains(namespace) {
            return Ok(());
        }
        for name in home.sole_namespace().into_iter().chain([namespace]) {
            if catalog::get(&space.whole(), name).await?.usable_range(name)? != COMMON {
                return Err(NamespaceError::Mixed(name.to_owned()));
            }
        }
        Ok(())
    }

    /// Waits until this process has to end because of its namespace, and returns why.
    pub async fn until_namespace_changes(&self) -> NamespaceError {
        self.engines.home.lost.wait().await.clone()
    }

    /// Warns of each app here whose id also runs in another namespace of the common range.
    pub(crate) fn notice_shared_ids(&self) {
        for host in self.local_hosts() {
            let own =
                shared_ids(&host).into_iter().filter(|shared| *shared.app == *host.storage_name());
            self.notice(own.map(|shared| Notice {
                code: Some("OUTR-0048"),
                text: format!("{}. To keep them apart: {}", shared.what, shared.next),
            }));
        }
    }
}
