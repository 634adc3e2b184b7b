//! The adapter for sagas: each ends complete or fully compensated, no effect is applied twice, and without a fault no step is called
//! twice. Its documents are drawn, and differ from one process to the next.

#![expect(clippy::unwrap_used, reason = "a failure here is the test's failure")]

mod document;
mod services;

use super::{
    Block, finds, hold,
    model::{Host, Model, Servers},
    plan::SECOND,
};
use crate::cluster::locked;
use document::Document;
use outrigger_kernel::StorageName;
use outrigger_keyspace::Level;
use outrigger_sagas::{Order, Sagas, Status};
use outrigger_work::planted::Bug;
use outrigger_workflow::{Instance, Start, Until, WorkflowError, Workflows};
use services::{Caller, LOCKED, Services};
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

#[test]
fn sagas_complete_or_are_compensated() {
    hold::<Orders>();
}

#[test]
fn finds_effects_that_are_doubled_without_keys() {
    finds::<Orders>(Bug::ChangeSagaKeys, "is applied twice");
}

#[test]
fn finds_an_unknown_step_that_is_not_compensated() {
    finds::<Orders>(Bug::ForgetUnknownSteps, "is not compensated");
}

const APP: &str = "shop";

struct Orders {
    model: Arc<Model>,
    documents: [Document; 2],
    /// The index of the document of each version.
    versions: Mutex<BTreeMap<String, usize>>,
    servers: Servers<(Workflows, Sagas)>,
    services: Services,
    ended: Mutex<Vec<(String, Instance)>>,
}

impl Orders {
    /// Sends a request until it has succeeded.
    async fn insist<F>(&self, what: &str, request: impl Fn(Workflows, Sagas) -> F)
    where
        F: Future<Output = Result<(), WorkflowError>> + Send + 'static,
    {
        loop {
            self.servers.until_open().await;
            match self.servers.request(what, |(workflows, sagas)| request(workflows, sagas)).await {
                Some(Ok(()) | Err(WorkflowError::Exists(_))) => return,
                _ => self.model.sleep(SECOND.max(self.model.plan.lease / 8)).await,
            }
        }
    }

    async fn order(&self, id: &str, order: Order) {
        let id = id.to_owned();
        self.servers
            .request(&format!("{order:?} {id}"), async move |(_, sagas)| {
                sagas.order(&id, order).await
            })
            .await;
    }

    /// Starts an instance, sends its signals, and is its operator until it has ended.
    async fn live(self: Arc<Self>, id: String) {
        let model = &self.model;
        let engine = Workflows::new(self.model.space.clone(), &StorageName::from_text(APP));
        let start = Start { id: id.clone(), name: "order".to_owned(), ..Start::default() };
        self.insist("start", |workflows, _| {
            let start = start.clone();
            async move { workflows.start(start).await.map(drop) }
        })
        .await;

        let read = async || {
            engine
                .extension(outrigger_sagas::EXTENSION)
                .get(&id, Until::Now, false)
                .await
                .unwrap()
                .unwrap()
                .instance
        };

        let version = read().await.version;
        for signal in self.documents[locked(&self.versions)[&version]].signals.clone() {
            let own = Arc::clone(&self);
            let id = id.clone();
            let raise = move |workflows: Workflows, _| {
                let id = id.clone();
                let signal = signal.clone();
                async move {
                    workflows.extension(outrigger_sagas::EXTENSION).raise(&id, &signal, None).await
                }
            };
            model.spawn(model.time(), async move { own.insist("raise", raise).await });
        }

        if model.chance(150) {
            let own = Arc::clone(&self);
            let id = id.clone();
            model.spawn(model.time(), async move { own.order(&id, Order::Cancel).await });
        }
        loop {
            let instance = read().await;
            if instance.has_ended() {
                return locked(&self.ended).push((id.clone(), instance));
            }

            let status: Status =
                serde_json::from_str(instance.custom_status.as_deref().unwrap_or("{}")).unwrap();
            if status.needs_operator && !self.services.is_under_way(&id, &status.step) {
                model.ledger.seen("an operator");
                let is_done = self.services.applied(&id, &status.step).is_some()
                    || status.cause.contains("signal");
                let order = match is_done {
                    true => Order::Skip,
                    false if status.is_pivot && model.chance(300) => Order::Fail,
                    false => Order::Retry,
                };
                self.order(&id, order).await;
            }
            model.sleep(model.plan.horizon / 8).await;
        }
    }

    fn check(&self, id: &str, instance: &Instance) -> Result<(), String> {
        let document = &self.documents[locked(&self.versions)[&instance.version]];
        let is_complete = instance.failure.is_none();
        self.model.ledger.seen(if is_complete { "a complete saga" } else { "a compensated saga" });

        let undone = |name: &str| self.services.applied(id, &format!("{name}:undo"));
        for step in &document.steps {
            let name = &step.name;
            let is_applied = self.services.applied(id, &step.name).is_some();
            let is_overtaken =
                |before: &String| undone(before).zip(undone(name)).is_some_and(|(a, b)| a < b);
            match (is_complete, is_applied, undone(name)) {
                (true, true, None) => {}
                (true, ..) => return Err(format!("it is complete, and {name} is not in force")),
                (false, true, _) if step.is_pivot => {
                    return Err("it is compensated after its pivot".to_owned());
                }
                (false, true, None) if step.has_compensation => {
                    return Err(format!("{name} is not compensated"));
                }
                _ if step.after.iter().any(is_overtaken) => {
                    return Err(format!("{name} is compensated too late"));
                }
                (false, false, Some(_)) => {
                    self.model.ledger.seen("the compensation of an unknown step")
                }
                _ => {}
            }
        }
        Ok(())
    }
}

impl Block for Orders {
    const NAME: &'static str = "work::sagas";
    const SEEDS: u64 = 50;
    const SOMETIMES: &'static [&'static str] = &[
        "a complete saga",
        "a compensated saga",
        "an operator",
        "the compensation of an unknown step",
        "a replayed answer",
    ];

    fn begin(model: &Arc<Model>) -> Arc<Self> {
        let own = Arc::new(Self {
            model: Arc::clone(model),
            documents: ["a", "b"].map(|letter| Document::drawn(model, letter)),
            versions: Mutex::default(),
            servers: Servers::new(model),
            services: Services::new(model),
            ended: Mutex::default(),
        });
        for number in 0..=model.below(3) {
            model.spawn(model.time(), Arc::clone(&own).live(format!("order-{number}")));
        }
        own
    }

    async fn serve(self: Arc<Self>, host: Host) {
        let workflows = Workflows::with_lease(
            host.space.clone(),
            &StorageName::from_text(APP),
            self.model.plan.lease,
        );
        let sagas = Sagas::new(
            &host.space,
            &workflows,
            Box::new(Caller(Arc::clone(&self), workflows.clone())),
        );
        let index = self.model.below(2);
        let versions = sagas.define([("order", &self.documents[index].definition)]);
        locked(&self.versions).extend(versions.into_values().map(|version| (version, index)));
        self.servers.serve(&host, (workflows.clone(), sagas.clone())).await;
        workflows.extension(outrigger_sagas::EXTENSION).drain(self.model.plan.grace()).await;
        workflows.extension(outrigger_sagas::EXTENSION).close().await;
        sagas.close();
    }

    async fn conclude(self: Arc<Self>) {
        for (id, instance) in locked(&self.ended).iter() {
            if let Err(why) = self.check(id, instance) {
                self.model.ledger.broken(format!("{id}: {why}; {:?}", instance.failure));
            }
        }
        let snapshot = self.model.space.snapshot(Level::Linearizable).await.unwrap();
        if snapshot.get(&LOCKED).await.unwrap().is_some() {
            self.model.ledger.broken("a key is pending after all sagas have ended".to_owned());
        }
        if !self.model.ledger.has_faults_since(Duration::ZERO) {
            self.services.check_calls();
        }
    }
}
