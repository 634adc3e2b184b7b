//! The protection of a topic is stored with the topic, so that it also binds apps whose component files say something else.
//!
//! Of the apps that a protection names, the first to start owns it. Only that app's file changes or removes it.

use super::{
    PubsubComponent, Subscriptions,
    topics::{self, EmbeddedBroker},
};
use crate::{
    AnyBroker, Broker, StoreError,
    tables::{PROTECTIONS, Protection},
};
use outrigger_kernel::{Deadline, within};
use outrigger_keyspace::{Hold, Level, Space, StoreFault, TransactError, Tx, Write};
use outrigger_server::{
    Component, Components, Host,
    errors::Fault,
    http::{Exchange, Request, answer::Empty},
    placement::Placement,
    routes,
};
use outrigger_work::{Scan, until_done};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

/// The setting with which a namespace that is not isolated stores its protections too.
pub(super) const STORE_PROTECTIONS: &str = "storeProtections";
const STORE_TIMEOUT: Duration = Duration::from_secs(5);

routes! {
    /// Removes the stored protection of a topic, as when its owner is retired. A running app whose component protects the topic takes it over.
    ReleaseTopicProtection: Admin DELETE ALPHA1 "topics/{pubsub}/{topic}/protection" {
        answer: Empty,
        handler: release,
    }
}

/// The value of [`STORE_PROTECTIONS`], for a broker that has the setting.
#[derive(Debug)]
pub(super) struct StoresProtections(pub(super) bool);

impl Component for StoresProtections {}

impl PubsubComponent {
    /// What its file says about `topic`, if that protects the topic and lets the app `app_id` use it.
    fn declared_protection(&self, app_id: &str, topic: &str) -> Option<Protection> {
        let scopes = &self.scopes;
        let is_named = scopes.can_publish(app_id, topic) || scopes.can_subscribe(app_id, topic);
        (is_named && scopes.protected.contains(topic)).then(|| Protection {
            owner: self.app.clone().into(),
            publishers: scopes
                .publishing
                .keys()
                .filter(|id| scopes.can_publish(id, topic))
                .cloned()
                .collect(),
            subscribers: scopes
                .subscription
                .keys()
                .filter(|id| scopes.can_subscribe(id, topic))
                .cloned()
                .collect(),
        })
    }
}

/// The task of a host that keeps the protections of its brokers current.
#[derive(Default)]
pub(crate) struct Protections {
    reloaded: Notify,
    exchanged: Notify,
    pub(crate) stop: CancellationToken,
}

impl Protections {
    /// Stores the app's protections and reads those of the others, after a start or a reload.
    pub(crate) async fn reload(host: &Arc<Host>, space: &Space) {
        let protections: &Arc<Self> = host.part().get_or_init(|| {
            let protections = Arc::<Self>::default();
            let following = protections.stop.clone().run_until_cancelled_owned(Box::pin(
                Arc::clone(&protections).follow(Arc::clone(host), space.clone()),
            ));
            drop(host.world.spawn(
                "protected topics",
                Box::pin(async { following.await.unwrap_or_default() }),
            ));
            protections
        });

        let exchanged = protections.exchanged.notified();
        protections.reloaded.notify_one();
        if space.hold() != Hold::Unknown && !space.is_unavailable() {
            within(&*host.world, Deadline::after(&*host.world, STORE_TIMEOUT), exchanged)
                .await
                .unwrap_or_default();
        }
    }

    async fn follow(self: Arc<Self>, host: Arc<Host>, space: Space) {
        let mut changes = space.watch(PROTECTIONS.range(&()));
        loop {
            let is_reload = tokio::select! {
                biased;
                () = self.reloaded.notified() => true,
                _ = changes.changed() => false,
            };
            let components = host.components.load_full();
            for component in components.of::<PubsubComponent>().values() {
                if let AnyBroker::Embedded(broker) = &component.broker
                    && broker.is_in(&space)
                {
                    until_done(&*host.world, "protected topics", || {
                        exchange(&host, &components, component, broker, is_reload)
                    })
                    .await;
                }
            }

            self.exchanged.notify_waiters();
            if !is_reload {
                Subscriptions::of(&host).check_again(&host.components.load());
            }
        }
    }
}

/// An owner changes its protections only at a reload. Two of its instances with different files would otherwise never stop.
async fn exchange(
    host: &Host,
    components: &Components,
    component: &PubsubComponent,
    broker: &Broker,
    is_reload: bool,
) -> Result<(), StoreFault> {
    let mut stored = read(broker).await?;
    let setting =
        components.of::<StoresProtections>().get(&*component.name).map(|setting| setting.0);
    let stores = setting.unwrap_or_else(|| Placement::of(host).borrow().is_isolated());
    for topic in BTreeSet::from_iter(stored.keys().chain(&component.scopes.protected).cloned()) {
        let declared =
            if stores { component.declared_protection(&host.app_id, &topic) } else { None };
        let before = stored.get(&topic);
        if before != declared.as_ref()
            && before.is_none_or(|before| is_reload && before.owner == component.app.as_str())
        {
            replace(broker, &topic, before, declared.as_ref()).await?;
            stored = read(broker).await?;
        }
    }
    broker.protections.send_replace(stored);
    Ok(())
}

async fn read(broker: &Broker) -> Result<BTreeMap<String, Protection>, StoreFault> {
    let snapshot = broker.space().snapshot(Level::Linearizable).await?;
    let rows = Scan::new(&*snapshot, &PROTECTIONS, PROTECTIONS.range(&(broker.name().to_owned(),)))
        .rows()
        .await?;
    Ok(rows.into_iter().map(|row| (row.key.1, row.value)).collect())
}

async fn replace(
    broker: &Broker,
    topic: &str,
    before: Option<&Protection>,
    after: Option<&Protection>,
) -> Result<(), StoreFault> {
    let key = &(broker.name().to_owned(), topic.to_owned());
    let body = |tx: Tx| async move {
        if tx.get(&PROTECTIONS, key).await?.map(|(stored, _)| stored).as_ref() == before {
            match after {
                Some(after) => tx.put(&PROTECTIONS, key, after, None),
                None => tx.delete(&PROTECTIONS, key),
            }
            tx.making_room();
        }
        Ok::<_, TransactError<StoreFault>>(())
    };
    let deadline = Deadline::after(&**broker.space().world(), STORE_TIMEOUT);
    broker.space().transact(deadline, body).await.map(drop).map_err(TransactError::into_error)
}

async fn release(
    x: &Exchange<'_>,
    request: Request<'_, ReleaseTopicProtection>,
) -> Result<Empty, Fault> {
    let [pubsub, topic] = request.path()?;
    let broker = EmbeddedBroker::find(x.host, &pubsub)?.broker;
    let key = PROTECTIONS.key(&(broker.name().to_owned(), topic.into_owned()));
    let deleted = broker.space().write(vec![Write::Delete { key }]).await;
    deleted.map(|_| Empty).map_err(|error| topics::fault(&StoreError::from(error).into()))
}
