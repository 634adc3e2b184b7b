//! Runs the input bindings of one app: one task each, which delivers events while the app is running, healthy and
//! subscribed.
//!
//! A binding that stops takes no new events, lets the app finish those in flight, and gives the source a moment to
//! acknowledge them. Unfinished events are redelivered if the source supports that.

use super::{
    deliver::{deliver, subscribes},
    operation::BindingComponent,
};
use crate::{events::publish, host::Host};
use bytes::Bytes;
use outrigger_bindings::{Event, Handler, Topic};
use outrigger_calls::Health;
use outrigger_kernel::{BoxFuture, Deadline, World, within};
use outrigger_resilience::Backoff;
use std::{
    collections::BTreeMap,
    future::pending,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    time::Duration,
};
use tokio::sync::watch;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// How long a source has to acknowledge the last events once the app has finished them.
const ACK_GRACE: Duration = Duration::from_millis(200);
/// The initial and maximum backoff for asking an unresponsive app whether it subscribes.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(5));

type HealthWatch = Option<watch::Receiver<Health>>;

/// The input bindings of one app.
#[derive(Debug, Default)]
pub struct InputBindings {
    state: Mutex<State>,
    tasks: TaskTracker,
}

#[derive(Debug, Default)]
struct State {
    /// Set while the app is running; with its health, if that is checked.
    attached: Option<HealthWatch>,
    serving: BTreeMap<String, RunningInput>,
}

#[derive(Debug)]
struct RunningInput {
    component: Arc<BindingComponent>,
    /// Stops the binding gracefully.
    stop: CancellationToken,
    /// Aborts the binding at once.
    abort: CancellationToken,
}

impl InputBindings {
    /// Starts delivering the events of the bindings to the app of `host`, while it is healthy.
    pub fn start(&self, host: &Arc<Host>, health: Option<watch::Receiver<Health>>) {
        self.state().attached = Some(health);
        self.refresh(host);
    }

    /// Starts and stops input bindings to match the current components. Unchanged bindings keep running.
    pub fn refresh(&self, host: &Arc<Host>) {
        let mut state = self.state();
        let Some(health) = state.attached.clone() else { return };
        let components = host.components.load();
        state.serving.retain(|name, serving| {
            let now = components.bindings.get(name);
            let stays = now.is_some_and(|now| is_same(now, &serving.component));
            if !stays {
                serving.stop.cancel();
            }
            stays
        });
        for (name, component) in &components.bindings {
            let Some(input) = &component.input else { continue };
            if state.serving.contains_key(name) {
                continue;
            }
            let (stop, abort) = (CancellationToken::new(), CancellationToken::new());
            let feed = InputTask {
                host: Arc::downgrade(host),
                world: Arc::clone(&host.world),
                component: Arc::clone(component),
                stop: stop.clone(),
            };
            let health = health.clone().filter(|_| !input.source.publishes());
            let end = abort.clone();
            let task = self.tasks.track_future(async move {
                tokio::select! {
                    () = feed.run(health) => {}
                    () = end.cancelled() => {}
                }
            });
            drop(host.world.spawn("input binding", Box::pin(task)));
            let component = Arc::clone(component);
            state.serving.insert(name.clone(), RunningInput { component, stop, abort });
        }
    }

    /// Stops all bindings; the app has `grace` to finish the events in flight.
    pub async fn stop(&self, world: &dyn World, grace: Duration) {
        let serving = {
            let mut state = self.state();
            state.attached = None;
            std::mem::take(&mut state.serving)
        };
        serving.values().for_each(|one| one.stop.cancel());
        self.tasks.close();
        let ended = within(world, Deadline::after(world, grace), self.tasks.wait()).await;
        if ended.is_err() {
            serving.values().for_each(|one| one.abort.cancel());
        }
        self.tasks.reopen();
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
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
    stop: CancellationToken,
}

impl InputTask {
    async fn run(&self, mut health: HealthWatch) {
        let name = &self.component.name;
        loop {
            tokio::select! {
                () = until(&mut health, true) => {}
                () = self.stop.cancelled() => return,
            }
            let wanted = tokio::select! {
                wanted = self.is_wanted() => wanted,
                () = self.stop.cancelled() => return,
            };
            if wanted {
                if let Some(reason) = self.deliver_events(&mut health).await {
                    tracing::error!(binding = %name, reason, "an input binding has ended");
                    return;
                }
            } else {
                tracing::info!(
                    scope = "dapr.runtime.processor.binding",
                    "app has not subscribed to binding {name}."
                );
                tokio::select! {
                    () = until(&mut health, false) => {}
                    () = self.stop.cancelled() => {}
                }
            }
            if self.stop.is_cancelled() {
                return;
            }
        }
    }

    /// Whether the app subscribes to the binding. Retries until the app responds.
    async fn is_wanted(&self) -> bool {
        let backoff = Backoff::exponential(BACKOFF.0, BACKOFF.1);
        let mut round = 0_u32;
        loop {
            let Some(host) = self.host.upgrade() else { return false };
            match subscribes(&host, &self.component).await {
                Ok(wanted) => return wanted,
                Err(reason) => {
                    tracing::debug!(binding = %self.component.name, reason, "could not ask the app whether it subscribes to the binding");
                }
            }
            drop(host);
            round = round.saturating_add(1);
            self.world.sleep(backoff.delay(round, self.world.random())).await;
        }
    }

    /// Delivers events until the app is unhealthy or the binding is stopped. Returns the reason if the source ended by
    /// itself.
    async fn deliver_events(&self, health: &mut HealthWatch) -> Option<String> {
        let input = self.component.input.as_ref()?;
        let calls = TaskTracker::new();
        let (host, component) = (self.host.clone(), Arc::clone(&self.component));
        let app = AppHandler { host, component, calls: calls.clone() };
        let mut source = input.source.run(Arc::new(app));
        tokio::select! {
            reason = &mut source => return Some(reason),
            () = until(health, false) => {}
            () = self.stop.cancelled() => {}
        }
        calls.close();
        if !calls.is_empty() {
            let finished = async {
                calls.wait().await;
                self.world.sleep(ACK_GRACE).await;
            };
            tokio::select! {
                _ = &mut source => {}
                () = finished => {}
            }
        }
        None
    }
}

/// Waits until the app is healthy, or unhealthy; without a health check it is always healthy.
async fn until(health: &mut HealthWatch, healthy: bool) {
    let changed = match health {
        None => healthy,
        Some(health) => health.wait_for(|now| (*now == Health::Healthy) == healthy).await.is_ok(),
    };
    if !changed {
        pending().await
    }
}

/// The handler that passes a source's events to the app.
struct AppHandler {
    host: Weak<Host>,
    component: Arc<BindingComponent>,
    calls: TaskTracker,
}

impl Handler for AppHandler {
    fn handle(&self, event: Event) -> BoxFuture<'_, Result<Option<Bytes>, String>> {
        Box::pin(async move {
            let _in_flight = self.calls.token();
            let host = self.host.upgrade().filter(|_| !self.calls.is_closed());
            let host = host.ok_or("the app has stopped or is unhealthy")?;
            // Use the current component: its policy may have changed since the source started.
            let now = host.components.load().bindings.get(&*self.component.name).cloned();
            deliver(&host, now.as_ref().unwrap_or(&self.component), event).await
        })
    }

    fn publish(&self, topic: Topic, event: Event) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            let _in_flight = self.calls.token();
            let host = self.host.upgrade().filter(|_| !self.calls.is_closed());
            let host = host.ok_or("the runtime is shutting down")?;
            publish(&host, topic, event).await.map_err(|fault| fault.to_string())
        })
    }
}
