//! Runs the input bindings of one app: one task each, which delivers events while the app is running, healthy and
//! subscribed. A binding that publishes its events needs no app, and runs until the runtime stops.
//!
//! A binding that stops takes no new events, lets the app finish those in flight, and gives the source a moment to
//! acknowledge them. Unfinished events are redelivered if the source supports that.

use super::{
    deliver::{deliver, subscribes},
    operation::BindingComponent,
};
use crate::{Event, Handler, IsWanted, Topic, Unhandled, Unpublished};
use bytes::Bytes;
use outrigger_calls::Health;
use outrigger_events::{NewMessage, api::key_of};
use outrigger_kernel::{BoxFuture, Deadline, Mono, World};
use outrigger_server::{
    Fault, HealthWatch, Host,
    calls::presence::{Presence, until_closed, until_health},
    trace::Trace,
};
use outrigger_work::{Drain, LoopBackoff};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};
use tokio::sync::watch;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// How long a source has to acknowledge the last events once the app has finished them.
const ACK_GRACE: Duration = Duration::from_millis(200);
/// The initial and maximum backoff for asking an unresponsive app whether it subscribes.
const BACKOFF: LoopBackoff = LoopBackoff::new(Duration::from_millis(100), Duration::from_secs(5));
/// After how many such attempts a warning is logged.
const WARN_AT_ROUND: u32 = 6;
/// When an app that has declined a binding is asked again. It may have restarted too quickly for that to be noticed.
const ASK_AGAIN: LoopBackoff = LoopBackoff::new(Duration::from_secs(10), Duration::from_secs(120));
/// What a source is told about an event that comes after the binding has stopped.
const CLOSED: &str = "input binding is closed";

/// The input bindings of one app.
#[derive(Debug, Default)]
pub(crate) struct InputBindings {
    state: Mutex<State>,
    tasks: Drain,
    /// The tasks of the bindings that publish.
    relays: Drain,
}

#[derive(Debug, Default)]
struct State {
    /// Set while the app is running; with its health, if that is checked.
    attached: Option<HealthWatch>,
    has_left: bool,
    serving: BTreeMap<String, RunningInput>,
}

#[derive(Debug)]
struct RunningInput {
    component: Arc<BindingComponent>,
    /// Stops the binding gracefully.
    stop: CancellationToken,
    /// Cancelled when the app has declined the binding, or has failed to say.
    unwanted: CancellationToken,
}

impl InputBindings {
    /// The input bindings of the app of `host`.
    pub(crate) fn of(host: &Host) -> &Self {
        host.part().get_or_init(Self::default)
    }

    /// Starts delivering the events of the bindings to the app of `host`, while it is healthy.
    pub(crate) fn start(&self, host: &Arc<Host>, health: Option<watch::Receiver<Health>>) {
        self.state.lock().attached = Some(health);
        self.refresh(host);
    }

    /// Starts and stops input bindings to match the current components. Unchanged bindings keep running.
    pub(crate) fn refresh(&self, host: &Arc<Host>) {
        let mut state = self.state.lock();
        if state.has_left {
            return;
        }

        let components = host.components.load();
        state.serving.retain(|name, serving| {
            let current = components.of::<BindingComponent>().get(name);
            let stays = current.is_some_and(|current| is_same(current, &serving.component));
            if !stays {
                serving.stop.cancel();
            }
            stays
        });
        for (name, component) in components.of::<BindingComponent>() {
            let Some(input) = &component.input else { continue };
            if state.serving.contains_key(name) {
                continue;
            }

            let (health, tasks) = match &state.attached {
                _ if input.source.publishes() => (None, &self.relays),
                Some(health) => (health.clone(), &self.tasks),
                None => continue,
            };
            let stop = CancellationToken::new();
            let unwanted = CancellationToken::new();
            let task = InputTask {
                unwanted: unwanted.clone(),
                host: Arc::downgrade(host),
                world: Arc::clone(&host.world),
                component: Arc::clone(component),
                health,
                stop: stop.clone(),
            };
            tasks.spawn(&*host.world, "input binding", async move { task.run().await });
            let component = Arc::clone(component);
            state.serving.insert(name.clone(), RunningInput { component, stop, unwanted });
        }
    }

    /// Whether a binding that is about to deliver [is starting](crate::Input::is_starting).
    pub(crate) fn is_starting(&self) -> bool {
        let state = self.state.lock();
        let is_healthy =
            state.attached.iter().flatten().all(|health| *health.borrow() == Health::Healthy);
        let wanted = state.serving.values().filter(|running| !running.unwanted.is_cancelled());
        is_healthy
            && wanted
                .flat_map(|running| &running.component.input)
                .any(|input| input.source.is_starting())
    }

    /// Stops the bindings that deliver to the app, at once: it is gone.
    pub(crate) async fn detach(&self, world: &dyn World) {
        {
            let mut state = self.state.lock();
            state.attached = None;
            state.serving.retain(|_, running| {
                let stays =
                    running.component.input.as_ref().is_some_and(|input| input.source.publishes());
                if !stays {
                    running.stop.cancel();
                }
                stays
            });
        }
        self.tasks.finish(world, Duration::ZERO).await;
    }

    /// Takes no more events. Those in flight go on.
    pub(crate) fn leave(&self) {
        let mut state = self.state.lock();
        state.has_left = true;
        std::mem::take(&mut state.serving).values().for_each(|running| running.stop.cancel());
    }

    /// Stops all bindings; the app has `grace` to finish the events in flight.
    pub(crate) async fn stop(&self, world: &dyn World, grace: Duration) {
        self.leave();
        tokio::join!(self.tasks.finish(world, grace), self.relays.finish(world, grace));
    }
}

/// Whether both have the same source, route and subscription setting.
fn is_same(a: &BindingComponent, b: &BindingComponent) -> bool {
    a.input.as_ref().zip(b.input.as_ref()).is_some_and(|(a, b)| {
        Arc::ptr_eq(&a.source, &b.source) && a.route == b.route && a.is_wanted == b.is_wanted
    })
}

/// The task that runs one input binding.
struct InputTask {
    host: Weak<Host>,
    world: Arc<dyn World>,
    component: Arc<BindingComponent>,
    health: HealthWatch,
    stop: CancellationToken,
    /// Cancelled when the app has declined the binding, or has failed to say.
    unwanted: CancellationToken,
}

impl InputTask {
    async fn run(&self) {
        let name = &self.component.name;
        let mut declines = ASK_AGAIN;
        loop {
            tokio::select! {
                () = until_health(&self.health, Health::Healthy) => {}
                () = self.stop.cancelled() => return,
            }

            let wanted = tokio::select! {
                wanted = self.is_wanted() => wanted,
                () = self.stop.cancelled() => return,
            };
            if wanted {
                if let Some(reason) = self.deliver_events().await {
                    tracing::error!(binding = %name, reason, "an input binding has ended");
                    return;
                }
            } else {
                if declines.failures() == 0 {
                    tracing::info!(
                        scope = "dapr.runtime.processor.binding",
                        "app has not subscribed to binding {name}."
                    );
                }

                let Some(channel) = self.host.upgrade().and_then(|host| host.app.clone()) else {
                    return;
                };
                tokio::select! {
                    () = until_closed(&channel, &*self.world) => {}
                    () = declines.wait(&*self.world) => {}
                    () = until_health(&self.health, Health::Unhealthy) => {}
                    () = self.stop.cancelled() => {}
                }
            }

            if self.stop.is_cancelled() {
                return;
            }
        }
    }

    /// Whether the app subscribes to the binding. Retries until the app says yes or no.
    async fn is_wanted(&self) -> bool {
        let mut backoff = BACKOFF;
        loop {
            let Some(host) = self.host.upgrade() else { return false };
            let answer = subscribes(&host, &self.component).await;
            if !matches!(answer, Ok(true)) {
                self.unwanted.cancel();
            }

            match answer {
                Ok(wanted) => return wanted,
                Err(reason) if backoff.failures() == WARN_AT_ROUND => {
                    tracing::warn!(binding = %self.component.name, %reason, "the app has not said whether it subscribes to the binding; asking again");
                }
                Err(reason) => {
                    tracing::debug!(binding = %self.component.name, %reason, "could not ask the app whether it subscribes to the binding");
                }
            }
            drop(host);
            backoff.wait(&*self.world).await;
        }
    }

    /// Delivers events until the app is unhealthy or the binding is stopped. Returns the reason if the source ended by
    /// itself.
    async fn deliver_events(&self) -> Option<String> {
        let input = self.component.input.as_ref()?;
        let channel = self.host.upgrade()?.app.clone();
        let leaving = self.stop.child_token();
        let app = Arc::new(AppHandler {
            host: self.host.clone(),
            component: Arc::clone(&self.component),
            presence: Presence::new(channel, self.health.clone(), leaving),
            events: TaskTracker::new(),
            requests: TaskTracker::new(),
            last_ended: Mutex::default(),
        });

        let mut source = input.source.run(Arc::clone(&app) as _);
        tokio::select! {
            reason = &mut source => return Some(reason),
            () = self.until_unhealthy_and_idle(&app.requests) => {}
            () = self.stop.cancelled() => {}
        }
        app.presence.leaving.cancel();
        app.events.close();

        let acknowledged = async {
            app.events.wait().await;
            let last_ended = *app.last_ended.lock();
            if let Some(ended) = last_ended {
                self.world.sleep(ended.plus(ACK_GRACE).since(self.world.mono())).await;
            }
        };
        tokio::select! {
            _ = &mut source => {}
            () = acknowledged => {}
        }
        None
    }

    /// While an unhealthy app has requests, the source stays open for their acknowledgements, and new events wait. So a
    /// slow handler holds up no other event once the app has recovered.
    async fn until_unhealthy_and_idle(&self, requests: &TaskTracker) {
        requests.close();
        loop {
            until_health(&self.health, Health::Unhealthy).await;
            tokio::select! {
                () = requests.wait() => return,
                () = until_health(&self.health, Health::Healthy) => {}
            }
        }
    }
}

/// The handler that passes a source's events to the app.
struct AppHandler {
    host: Weak<Host>,
    component: Arc<BindingComponent>,
    presence: Presence,
    /// The events in flight, with those that wait for the app.
    events: TaskTracker,
    /// The requests that the app has.
    requests: TaskTracker,
    last_ended: Mutex<Option<Mono>>,
}

impl AppHandler {
    /// `None` once the binding is stopping.
    fn host(&self) -> Option<Arc<Host>> {
        if self.presence.leaving.is_cancelled() {
            return None;
        }
        self.host.upgrade()
    }

    async fn deliver(
        &self,
        event: Event,
        is_wanted: Option<IsWanted<'_>>,
    ) -> Result<Option<Bytes>, Unhandled> {
        let _in_flight = self.events.token();
        let host = self.host().ok_or_else(|| Unhandled::Unreachable(CLOSED.to_owned()))?;
        // Use the current component: its policy may have changed since the source started.
        let current =
            host.components.load().of::<BindingComponent>().get(&*self.component.name).cloned();
        let component = current.as_ref().unwrap_or(&self.component);
        let result =
            deliver(&host, component, event, &self.presence, &self.requests, is_wanted).await;
        *self.last_ended.lock() = Some(host.world.mono());
        result
    }
}

impl Handler for AppHandler {
    fn handle(&self, event: Event) -> BoxFuture<'_, Result<Option<Bytes>, Unhandled>> {
        Box::pin(self.deliver(event, None))
    }

    fn handle_unless_away<'a>(
        &'a self,
        event: Event,
        is_wanted: IsWanted<'a>,
    ) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            !matches!(self.deliver(event, Some(is_wanted)).await, Err(Unhandled::Unreachable(_)))
        })
    }

    fn offer(&self, event: Event) -> BoxFuture<'_, Option<Result<(), Unhandled>>> {
        Box::pin(async move {
            match self.deliver(event, Some(&|| true)).await {
                Ok(_) => Some(Ok(())),
                Err(failure @ Unhandled::Failed(_)) => Some(Err(failure)),
                Err(Unhandled::Unreachable(_)) => None,
            }
        })
    }

    fn publish(&self, topic: Topic, event: Event) -> BoxFuture<'_, Result<(), Unpublished>> {
        Box::pin(async move {
            let _in_flight = self.events.token();
            let host = self.host().ok_or(Unpublished::Closed)?;
            // To wait here would keep the source from the app's other runtimes.
            if outrigger_events::api::awaits_subscribers(&host, &topic.pubsub) {
                return Err(Unpublished::Closed);
            }
            let result = publish(&host, topic, event).await;
            *self.last_ended.lock() = Some(host.world.mono());
            result.map_err(|fault| {
                if fault.is_refusal() && !outrigger_events::api::is_topic_full(&fault) {
                    Unpublished::Refused(fault.to_string())
                } else {
                    Unpublished::Failed(fault.to_string())
                }
            })
        })
    }

    fn key(&self, topic: &Topic, event: &Event) -> String {
        key_of(&event.metadata, &topic.content_type, &event.data)
    }

    fn report_stall(&self, cause: &str) {
        if let Some(host) = self.host.upgrade() {
            super::problems::note_stall(&host, &self.component.name, cause);
        }
    }

    fn until_ready(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.presence.until_ready())
    }

    fn until_unready(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.presence.until_unready())
    }
}

/// Publishes an event of an input binding on behalf of the app.
async fn publish(host: &Host, to: Topic, event: Event) -> Result<(), Fault> {
    let topic = outrigger_events::api::Topic::find(host, &to.pubsub, &to.name)?;
    let Event { data, metadata } = event;
    let content_type = to.content_type;
    let event = NewMessage { data, content_type, metadata, ..NewMessage::default() };
    let trace = Trace::root(&*host.world, host.settings.sampling_rate.get());
    topic.publish(event, &trace, Deadline::after(&*host.world, host.settings.call_timeout)).await
}
