//! The services that sagas call: slow, failing and sometimes unavailable, behind the real idempotency keys.

use super::{
    super::{model::Model, plan::SECOND},
    Orders,
};
use crate::cluster::locked;
use bytes::Bytes;
use outrigger_kernel::BoxFuture;
use outrigger_resources::json::Json;
use outrigger_sagas::{Actions, Attempt, Failure, FailureKind as Kind, Work};
use outrigger_work::idempotency::{Ending, Keys, Known, Request};
use outrigger_workflow::Workflows;
use serde_json::json;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::sync::oneshot;

/// The key that all steps with locks mark.
pub(super) static LOCKED: Bytes = Bytes::from_static(b"\x70\x00locked");
const REFUSED: Bytes = Bytes::from_static(b"no");

pub(super) struct Services {
    model: Arc<Model>,
    keys: Keys,
    /// By instance and action.
    actions: Mutex<BTreeMap<(String, String), Action>>,
}

#[derive(Default)]
struct Action {
    calls: u32,
    executions: u32,
    under_way: u32,
    /// Whether an attempt was made to fail, or has taken longer than its timeout.
    has_failed: bool,
    /// How many effects there were before its own.
    applied: Option<usize>,
}

/// The actions of one process.
pub(super) struct Caller(pub(super) Arc<Orders>, pub(super) Workflows);

impl Services {
    pub(super) fn new(model: &Arc<Model>) -> Self {
        let keys = Keys::new(model.space.clone()).with_lease(4 * model.plan.lease);
        Self { model: Arc::clone(model), keys, actions: Mutex::default() }
    }

    fn with<T>(&self, id: &str, name: &str, change: impl FnOnce(&mut Action) -> T) -> T {
        change(locked(&self.actions).entry((id.to_owned(), name.to_owned())).or_default())
    }

    pub(super) fn applied(&self, id: &str, name: &str) -> Option<usize> {
        self.with(id, name, |it| it.applied)
    }

    pub(super) fn is_under_way(&self, id: &str, name: &str) -> bool {
        self.with(id, name, |it| it.under_way > 0)
    }

    pub(super) fn check_calls(&self) {
        let actions = locked(&self.actions);
        if let Some((which, _)) = actions.iter().find(|(_, it)| it.calls > 1 && !it.has_failed) {
            self.model.ledger.broken(format!("{which:?} is called twice without a fault"));
        }
    }

    /// The handler of the service. That of an event is repeated by its broker, so it only ever succeeds or refuses.
    async fn execute(&self, id: &str, name: &str, is_event: bool) -> Ending {
        let model = &self.model;
        let is_first = self.with(id, name, |it| (it.executions += 1, it.executions == 1).1);
        model.sleep(if model.chance(500) { Duration::ZERO } else { model.time() }).await;

        let (ending, applies) = match model.below(25) {
            0 if is_first => (Ending::Answered(REFUSED), false),
            1 if is_first && !is_event => (Ending::Interrupted, model.chance(500)),
            2 | 3 if !is_event => (Ending::NotDone, false),
            _ => (Ending::Answered(Bytes::new()), true),
        };

        if applies {
            let count = locked(&self.actions).values().filter(|it| it.applied.is_some()).count();
            model.ledger.note(&format!("{id} {name} is applied"));
            if self.with(id, name, |it| it.applied.replace(count)).is_some() {
                model.ledger.broken(format!("{id} {name} is applied twice"));
            }
            if self.applied(id, &format!("{name}:undo")).is_some() {
                model.ledger.broken(format!("{id} {name} is applied after its compensation"));
            }
        }
        ending
    }

    async fn handle(
        &self,
        (id, name): (&str, &str),
        request: &Request,
        is_event: bool,
    ) -> Result<(), Kind> {
        let handler = async {
            let ending = self.execute(id, name, is_event).await;
            (ending.clone(), ending)
        };
        let known = match self.keys.run(request, handler).await {
            Ok(Ok(Ending::Answered(answer))) => Known::Answered(answer),
            Ok(Ok(_)) | Err(_) => return Err(Kind::Failed),
            Ok(Err(known)) => {
                self.model.ledger.seen("a replayed answer");
                known
            }
        };

        match known {
            Known::Answered(answer) if answer == REFUSED => Err(Kind::Refused),
            Known::Answered(_) => Ok(()),
            // As a service answers that checks keys by itself. An undo may also wait for its step.
            Known::UnderWay if !is_event && request.undoes.is_none() && self.model.chance(300) => {
                Err(Kind::Conflict)
            }
            Known::UnderWay => Err(Kind::UnderWay),
            _ => Err(Kind::Unknown),
        }
    }
}

impl Orders {
    /// Delivers a request after a delay. It arrives whether or not its sender lives.
    fn deliver(
        self: &Arc<Self>,
        attempt: &Attempt<'_>,
        name: &str,
        delay: Duration,
    ) -> oneshot::Receiver<Result<(), Kind>> {
        let stored = |key: &str| Bytes::from([b"\x70\x01", key.as_bytes()].concat());
        let request = Request {
            key: stored(attempt.key),
            fingerprint: Json::of(&attempt.task.work).to_string().into(),
            lifetime: Duration::from_secs(366 * 86_400),
            repeats_interrupted: false,
            undoes: attempt.task.compensates.as_deref().map(stored),
        };

        let [id, key, name] = [attempt.instance, attempt.key, name].map(str::to_owned);
        let own = Arc::clone(self);
        let (sender, answer) = oneshot::channel();
        let is_event = matches!(attempt.task.work, Work::Publish { .. });
        self.services.with(&id, &name, |it| (it.calls += 1, it.under_way += 1));
        self.model.spawn(delay, async move {
            let mut result = own.services.handle((&id, &name), &request, is_event).await;
            while is_event && matches!(result, Err(Kind::UnderWay | Kind::Failed)) {
                own.model.sleep(SECOND.max(own.model.plan.horizon / 8)).await;
                result = own.services.handle((&id, &name), &request, is_event).await;
            }
            own.services
                .with(&id, &name, |it| (it.under_way -= 1, it.has_failed |= result.is_err()));

            let _dropped = sender.send(result);
            if is_event {
                let event = Json::from(json!({ "data": result.is_err() }));
                let reply = |_, sagas: outrigger_sagas::Sagas| {
                    let id = id.clone();
                    let key = key.clone();
                    let event = event.clone();
                    async move { sagas.reply(&id, &key, &event).await }
                };
                own.insist("reply", reply).await;
            }
        });
        answer
    }
}

impl Actions for Caller {
    fn perform<'a>(&'a self, attempt: Attempt<'a>) -> BoxFuture<'a, Result<Json, Failure>> {
        let Orders { model, services, .. } = &*self.0;
        let name = attempt.key.split_once(':').unwrap().1;
        let name = name
            .rsplit_once(':')
            .filter(|(_, it)| it.parse::<u32>().is_ok())
            .map_or(name, |(name, _)| name);
        let fail = move |kind| {
            services.with(attempt.instance, name, |it| it.has_failed = true);
            Err(Failure(kind, "as drawn".to_owned()))
        };
        if attempt.task.timeout_ms < model.plan.grace().as_millis() as u64 / 2 {
            services.with(attempt.instance, name, |it| it.has_failed = true);
        }

        Box::pin(async move {
            if let Work::Lock { .. } = attempt.task.work {
                let keys = [LOCKED.clone()];
                let mark = Bytes::new();
                let held = self
                    .1
                    .extension(outrigger_sagas::EXTENSION)
                    .hold((attempt.instance, attempt.run), &keys, &mark)
                    .await;
                return if held == Ok(None) { Ok(Json::NULL) } else { fail(Kind::Unavailable) };
            }
            match model.below(20) {
                0 => return fail(Kind::Unavailable),
                // The connection breaks, and the request arrives later.
                1 => {
                    return (
                        drop(self.0.deliver(&attempt, name, model.time())),
                        fail(Kind::Failed),
                    )
                        .1;
                }
                _ => {}
            }

            let answer = self.0.deliver(&attempt, name, Duration::ZERO);
            if matches!(attempt.task.work, Work::Publish { .. }) {
                return Ok(Json::NULL);
            }
            answer.await.unwrap_or(Err(Kind::Failed)).map_or_else(fail, |()| Ok(Json::NULL))
        })
    }
}
