//! [`Service`]: the actors of one app in a runtime. It hosts them while the app is there, and connects them to the other hosts.

use super::{
    http_app::HttpApp,
    names::{Actor, Types, check, check_type},
    store::UsedStore,
    stream::StreamApp,
};
use crate::{ActorError, Actors, App, Cause, Message, Peers, Response, ports::Report};
use bytes::Bytes;
use outrigger_calls::{Health, RuntimeService};
use outrigger_kernel::BoxFuture;
use outrigger_keyspace::Space;
use outrigger_server::{
    HealthWatch, Host,
    calls::presence::until_health,
    errors::{Fault, catalogue},
    registry::forward::other_processes,
    trace::Trace,
};
use outrigger_state::api::Scope;
use outrigger_work::{LEASE, RETRY_DELAY};
use parking_lot::Mutex;
use prost::Message as _;
use std::{
    sync::{Arc, Weak, atomic::Ordering::Relaxed},
    time::Duration,
};
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};

/// How long a host has sent no heartbeat when it counts as silent. That is sooner than other callers give up, since a message is only
/// given up when its host has also lost its slots.
const SILENCE: Duration = Duration::from_secs(3);
/// The most types of an app.
const TYPES_MAX: usize = 256;

pub(crate) struct Service {
    pub(crate) actors: Actors,
    /// Cancelled when the runtime begins to stop.
    pub(crate) leaving: CancellationToken,
    /// Hosting for an app with a port goes on until this is dropped.
    attached: Mutex<Option<DropGuard>>,
    /// Held while the app is hosted, so that one stay has ended before the next begins.
    stay: tokio::sync::Mutex<()>,
    /// The types that the app has last named; `None` while its first answer is awaited.
    pub(super) types: watch::Sender<Option<Types>>,
    /// The open streams of the app. The latest gets the callbacks.
    pub(super) streams: watch::Sender<Vec<(Arc<StreamApp>, Types)>>,
    health: Mutex<HealthWatch>,
    pub(super) store: Arc<UsedStore>,
    host: Weak<Host>,
}

/// The parts of the name by which a host is a member of the groups.
pub(super) struct MemberName<'a> {
    pub(super) process: &'a str,
    pub(super) app_id: &'a str,
    /// The name of its service in that process.
    service: &'a str,
}

impl<'a> MemberName<'a> {
    pub(super) fn parse(member: &'a str) -> Self {
        let mut parts = member.splitn(3, ' ');
        let mut next = || parts.next().unwrap_or_default();
        Self { process: next(), app_id: next(), service: next() }
    }
}

/// Those of an app's types that can be hosted.
fn valid(types: Types) -> Types {
    let named = types.len();
    let is_valid = |(name, _): &(String, _)| check_type(name).is_ok();
    let types: Types = types.into_iter().filter(is_valid).take(TYPES_MAX).collect();
    if types.len() < named {
        tracing::error!(
            "{} actor types are not hosted: a name is not valid, or there are over {TYPES_MAX}",
            named - types.len()
        );
    }
    types
}

impl Service {
    pub(crate) fn new(host: &Arc<Host>, space: Space) -> Arc<Self> {
        let own =
            host.registry.get().and_then(|view| (view.read)().into_iter().find(|node| node.own));
        let name = format!("{:016x}", host.world.random());
        let member = format!(
            "{} {} {name}",
            own.map(|node| node.instance.id).unwrap_or_default(),
            host.app_id
        );
        let mut actors = Actors::new(
            space,
            host.name(),
            (member, Arc::new(Runtimes(Arc::downgrade(host)))),
            LEASE,
        );
        actors.standby = Some(host.standby.subscribe());

        let is_asked = host.settings.app.port.is_some() && HttpApp::is_asked(host);
        let service = Arc::new(Self {
            actors,
            leaving: CancellationToken::new(),
            attached: Mutex::default(),
            stay: tokio::sync::Mutex::default(),
            types: watch::Sender::new((!is_asked).then(Types::new)),
            streams: watch::Sender::default(),
            health: Mutex::default(),
            store: Arc::default(),
            host: Arc::downgrade(host),
        });
        host.directory.serve(name, Arc::downgrade(&service) as _);
        service
    }

    pub(crate) fn of(host: &Host) -> Option<&Arc<Self>> {
        host.part().get()
    }

    /// Follows a reload of the components.
    pub(crate) fn follow_store(&self, host: &Host) {
        self.store.follow(host, &self.actors);
    }

    /// Whether the app has actor types, or has yet to say.
    pub(crate) fn may_have_types(&self) -> bool {
        self.types.borrow().as_ref().is_none_or(|types| !types.is_empty())
    }

    /// Warns if actors find another state here than at their other hosts.
    async fn warn_of_other_state(&self, types: Vec<String>) {
        let shared = &self.actors.shared;
        for r#type in types {
            let members = shared.slots(&r#type).status().await.unwrap_or_default().members;
            let own_id = MemberName::parse(&shared.member).app_id;
            let mut app_ids = members.iter().map(|member| MemberName::parse(&member.name).app_id);
            if let Some(other) = app_ids.find(|app_id| *app_id != own_id) {
                tracing::warn!(
                    r#type,
                    other,
                    "another app hosts this actor type too; an actor that moves between them finds another state"
                );
            }
        }
    }

    /// Hosts the actors of an app that listens.
    pub(crate) fn start(self: &Arc<Self>, host: &Arc<Host>, health: HealthWatch) {
        self.health.lock().clone_from(&health);
        let Some(app) = HttpApp::new(host, health.clone(), &self.store) else { return };
        let this = Arc::clone(self);
        let stop = self.leaving.child_token();
        *self.attached.lock() = Some(stop.clone().drop_guard());
        self.actors.shared.spawn("actors", async move {
            while let Some(types) =
                stop.run_until_cancelled(app.until_configured(&this.types)).await
            {
                let instance = app.instance();
                let replaced = Box::pin(app.until_replaced(types.clone()));
                this.host((Arc::clone(&app) as _, &instance), types, &stop, replaced).await;
            }
        });
    }

    /// The app's process has ended.
    pub(crate) fn detach(&self) {
        *self.attached.lock() = None;
        self.actors.forget_app();
    }

    /// Hosts the actors of the app's latest stream, for as long as `app` is one of its streams.
    pub(super) fn add_stream(self: &Arc<Self>, app: Arc<StreamApp>, types: Types) {
        self.streams.send_modify(|streams| streams.push((Arc::clone(&app), types.clone())));
        let this = Arc::clone(self);
        let stop = self.leaving.child_token();
        self.actors.shared.spawn("actors", async move {
            let until_latest_is = async |wanted: bool| {
                let is_latest = |streams: &Vec<(Arc<StreamApp>, Types)>| {
                    streams.last().is_some_and(|(last, _)| Arc::ptr_eq(last, &app))
                };
                drop(
                    this.streams.subscribe().wait_for(|streams| is_latest(streams) == wanted).await,
                );
            };

            let is_ready = async || {
                until_latest_is(true).await;
                let health = this.health.lock().clone();
                until_health(&health, Health::Healthy).await;
            };
            while stop
                .run_until_cancelled(app.ended.run_until_cancelled(is_ready()))
                .await
                .flatten()
                .is_some()
            {
                this.host(
                    (Arc::clone(&app) as _, &app.instance),
                    types.clone(),
                    &stop,
                    until_latest_is(false),
                )
                .await;
            }
        });
    }

    /// One stay of the app: until `stop`, until it is `gone` or unhealthy, or a call finds it unavailable.
    async fn host(
        &self,
        app: (Arc<dyn App>, &str),
        types: Types,
        stop: &CancellationToken,
        gone: impl Future<Output = ()>,
    ) {
        let world = self.actors.shared.world();
        let stay = stop.child_token();
        let _only = self.stay.lock().await;
        let has_store = || self.host.upgrade().is_some_and(|host| self.store.exists(&host));
        let mut types = valid(types);
        let lacks_store = !types.is_empty() && !has_store();
        if lacks_store {
            tracing::error!(
                "the app's actors are not hosted until it has a state store with actorStateStore, or one called statestore"
            );
            types.clear();
        }

        let store_added = async {
            while !has_store() {
                world.sleep(RETRY_DELAY).await;
            }
        };
        self.types.send_replace(Some(types.clone()));

        let health = self.health.lock().clone();
        let warning = stay.run_until_cancelled(Box::pin(
            self.warn_of_other_state(types.keys().cloned().collect()),
        ));
        let watching = async {
            tokio::select! {
                biased;
                () = stay.cancelled() => {}
                () = gone => {}
                () = store_added, if lacks_store => {}
                () = until_health(&health, Health::Unhealthy) => {}
            }
            stay.cancel();
        };

        let hosting = async {
            if !types.is_empty() {
                tracing::info!(
                    types = types.keys().cloned().collect::<Vec<_>>().join(", "),
                    "the app hosts actors"
                );

                let noting = Box::pin(async {
                    if let Some(host) = self.host.upgrade() {
                        self.store.record(&host, &self.actors).await;
                    }
                });
                Box::pin(self.actors.host_after(noting, app.clone(), types.clone(), stay.clone()))
                    .await;
                if self.leaving.is_cancelled() {
                    let has_running_steps = || self.has_running_steps();
                    Box::pin(self.actors.finish_turns(app, types, has_running_steps)).await;
                }
            }
        };
        tokio::join!(biased; watching, hosting, warning);
        stop.run_until_cancelled(world.sleep(RETRY_DELAY / 5)).await;
    }

    /// Whether the app has steps of workflows in flight.
    fn has_running_steps(&self) -> bool {
        let Some(host) = self.host.upgrade() else { return false };
        host.blocks.lifecycle().any(|block| block.has_running_steps(&host))
    }

    pub(crate) fn has_named_types(&self) -> bool {
        self.types.borrow().is_some()
    }

    /// Whether the app's types are known, and this host has its share of each.
    pub(crate) fn is_running(&self) -> bool {
        let named = self.types.borrow().as_ref().map(Types::len);
        let hostings = self.actors.hostings.lock();
        named.is_some_and(|count| {
            count == 0
                || !hostings.is_empty()
                    && hostings.iter().all(|(_, hosting)| hosting.is_placed.load(Relaxed))
        })
    }

    /// What this host has of each of its types, with up to `limit` actors.
    pub(crate) fn reports(&self, limit: usize) -> Vec<(String, Report)> {
        let hostings = self.actors.hostings.lock().clone();
        hostings
            .into_iter()
            .map(|(actor_type, _)| (actor_type.name.clone(), actor_type.report(limit)))
            .collect()
    }
}

impl RuntimeService for Service {
    fn answer(self: Arc<Self>, message: Bytes) -> BoxFuture<'static, Bytes> {
        Box::pin(async move {
            self.actors
                .serve(&Message::decode(message).unwrap_or_default())
                .await
                .encode_to_vec()
                .into()
        })
    }
}

/// The other hosts, reached as the apps of their runtimes are.
struct Runtimes(Weak<Host>);

impl Peers for Runtimes {
    fn send<'a>(
        &'a self,
        member: &'a str,
        message: &'a Message,
    ) -> BoxFuture<'a, Result<Response, ActorError>> {
        Box::pin(async move {
            let host = self.0.upgrade().ok_or_else(ActorError::moved)?;
            let MemberName { process, service, .. } = MemberName::parse(member);
            let answer = host
                .directory
                .ask(process, service, message.encode_to_vec().into())
                .await
                .map_err(|error| {
                    let cause = if error.nothing_sent() { Cause::Moved } else { Cause::Unanswered };
                    cause.because(format!("the actor's host has not answered: {error}"))
                });
            Response::decode(answer?).map_err(|error| Cause::Unanswered.because(error.to_string()))
        })
    }

    fn is_silent(&self, member: &str) -> bool {
        let Some(host) = self.0.upgrade() else { return true };
        let process = MemberName::parse(member).process;
        let is_own = Service::of(&host).is_some_and(|service| {
            MemberName::parse(&service.actors.shared.member).process == process
        });
        let other = other_processes(&host).into_iter().find(|node| node.instance.id == process);
        !is_own
            && other
                .is_none_or(|node| node.status.is_some_and(|status| status.is_silent_for(SILENCE)))
    }
}

pub(super) fn find(host: &Host) -> Result<&Arc<Service>, Fault> {
    Service::of(host).ok_or_else(|| {
        Fault::new(&catalogue::ACTOR_RUNTIME_NOT_FOUND, "there is no store for actors")
    })
}

/// The name of the store that the app's actors keep until a restart, once they have needed one.
#[must_use]
pub fn store_in_use(host: &Host) -> Option<String> {
    Service::of(host)?.store.name()
}

/// The keys of an actor in the app's store for actors.
pub(super) fn open_state<'a>(
    host: &'a Host,
    trace: &'a Trace,
    actor: Actor<'_>,
) -> Result<Scope<'a>, Fault> {
    check(actor)?;
    find(host)?.store.open(host, trace, actor)
}
