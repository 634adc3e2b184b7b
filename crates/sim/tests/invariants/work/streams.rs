//! The adapter for event streams: writers race for versions, and a projection keeps the list of each stream's events.

#![expect(clippy::unwrap_used, reason = "a failure here is the test's failure")]

use super::{
    Block, finds, hold,
    model::{Host, Model, Servers},
    plan::{MILLI, SECOND},
};
use crate::cluster::locked;
use futures_util::future::join_all;
use outrigger_events::{
    Broker, BrokerSettings, Consumer, Delivery, SubscribeOptions, Verdict, envelope::Envelope,
};
use outrigger_kernel::{BoxFuture, Deadline, World};
use outrigger_resilience::Backoff;
use outrigger_state::{Change, Set, Store};
use outrigger_streams::{DELETED, NewEvent, Prepared, Stream, StreamError, Wanted};
use outrigger_work::planted::Bug;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

const TOPIC: &str = "accounts";
const NAMES: [&str; 2] = ["a", "b"];

#[test]
fn a_projection_equals_the_fold_of_its_streams() {
    hold::<Accounts>();
}

#[test]
fn finds_planted_bugs() {
    finds::<Accounts>(Bug::AppendUnchecked, "both have won");
    finds::<Accounts>(Bug::StreamsWithoutOrder, "the projection");
}

struct Accounts {
    model: Arc<Model>,
    servers: Servers<Arc<Broker>>,
    /// The id of each append that was acknowledged, by stream and version.
    won: Mutex<BTreeMap<(&'static str, u64), String>>,
}

impl Block for Accounts {
    const NAME: &'static str = "work::streams";
    const SEEDS: u64 = 40;
    const SOMETIMES: &'static [&'static str] =
        &["a lost race", "a repeat", "a deletion", "a rebuild"];
    const CLAIMS_WORK: bool = false;

    fn begin(model: &Arc<Model>) -> Arc<Self> {
        let own = Arc::new(Self {
            model: Arc::clone(model),
            servers: Servers::new(model),
            won: Mutex::default(),
        });
        for pair in 0..3 {
            let delay = model.time();
            let name = model.pick(&NAMES);
            (0..2)
                .for_each(|one| model.spawn(delay, Arc::clone(&own).writer(name, 2 * pair + one)));
        }
        model.spawn(model.time(), Arc::clone(&own).operator());
        own
    }

    async fn serve(self: Arc<Self>, host: Host) {
        let broker = Broker::open(host.space.clone(), "b", BrokerSettings::default());
        let projection =
            Arc::new(Projection(Arc::clone(&self.model), Store::new(host.space.clone(), "view")));
        let projecting = async {
            if host.node > 0 {
                return;
            }
            loop {
                let mut options =
                    SubscribeOptions { max_in_flight: 8, ..SubscribeOptions::new(TOPIC, "view") };
                options.retry.backoff = Backoff::exponential(100 * MILLI, SECOND);
                if let Ok(subscription) =
                    broker.subscribe(options, Arc::clone(&projection) as _).await
                {
                    subscription.ended().await;
                }
                host.process.sleep(SECOND).await;
            }
        };

        futures_util::join!(
            self.servers.serve(&host, Arc::clone(&broker)),
            host.stop.run_until_cancelled(projecting)
        );
        broker.close(10 * SECOND).await;
    }

    async fn conclude(self: Arc<Self>) {
        let model = &self.model;
        let deadline = Deadline::after(&*self.model.judge, 300 * SECOND);
        let broker = Broker::open(model.space.clone(), "b", BrokerSettings::default());
        let view = Store::new(model.space.clone(), "view");
        for name in NAMES {
            let history = Stream::new(&broker, TOPIC, name)
                .unwrap()
                .read(&Wanted { limit: 1_000, ..Wanted::default() })
                .await;
            let fold = match history {
                Err(StreamError::Deleted) => DELETED.to_owned(),
                history => {
                    let ids: Vec<_> = history
                        .unwrap()
                        .events
                        .iter()
                        .map(|it| Envelope::parse(&it.data).unwrap().id())
                        .collect();

                    for ((_, version), id) in
                        locked(&self.won).iter().filter(|((stream, _), _)| *stream == name)
                    {
                        if ids.get(*version as usize - 1) != Some(id)
                            || ids.iter().filter(|it| *it == id).count() > 1
                        {
                            model.ledger.broken(format!(
                                "{id} is not once at version {version} of {ids:?}"
                            ));
                        }
                    }
                    ids.concat()
                }
            };

            let projected =
                async || view.get(name).await.unwrap().map(|it| it.data).unwrap_or_default();
            while projected().await != fold && !deadline.expired(model.judge.mono()) {
                model.sleep(SECOND).await;
            }
            if projected().await != fold {
                model.ledger.broken(format!(
                    "the projection of {name} is {:?}, not {fold}",
                    projected().await
                ));
            }
        }
    }
}

fn soon(broker: &Broker) -> Deadline {
    Deadline::after(&**broker.space().world(), 10 * SECOND)
}

impl Accounts {
    /// Appends at the version that it knows, and repeats an append until it has a clear answer.
    async fn writer(self: Arc<Self>, name: &'static str, number: usize) {
        let model = &self.model;
        let mut version = 0;
        let mut count = 0;
        for _ in 0..16 {
            self.servers.until_open().await;
            let id = format!("{number}.{count} ");
            let event =
                NewEvent { id: Some(id.clone()), kind: "noted".to_owned(), ..NewEvent::default() };
            let append = async move |broker: Arc<Broker>| loop {
                match Stream::new(&broker, TOPIC, name)?
                    .prepare(Some(version), std::slice::from_ref(&event), None)
                    .await?
                {
                    Prepared::Repeat(appended) => return Ok((appended.version, true)),
                    Prepared::New(mut append) => {
                        if let Some(appended) = append.commit(soon(&broker)).await? {
                            return Ok((appended.version, false));
                        }
                    }
                }
            };

            match self.servers.request(&format!("{id}at {version} of {name}"), append).await {
                Some(Ok((at, is_repeat))) => {
                    if let Some(other) =
                        locked(&self.won).insert((name, at), id.clone()).filter(|it| *it != id)
                    {
                        model
                            .ledger
                            .broken(format!("{other}and {id}both have won version {at} of {name}"));
                    }
                    is_repeat.then(|| model.ledger.seen("a repeat"));
                    // Sometimes the answer is lost on its way.
                    if model.chance(800) {
                        (version, count) = (at, count + 1);
                    }
                }
                Some(Err(StreamError::Version(at))) => {
                    model.ledger.seen("a lost race");
                    version = at;
                }
                _ => model.sleep(SECOND).await,
            }
            model.sleep(model.pick(&[Duration::ZERO, Duration::ZERO, model.time() / 8])).await;
        }
    }

    async fn operator(self: Arc<Self>) {
        let model = &self.model;
        let deletes = self.model.chance(300);
        let act = async move |broker: Arc<Broker>| {
            let stream = Stream::new(&broker, TOPIC, NAMES[0]).ok()?;
            if deletes {
                stream
                    .erase(stream.end("operator", None, soon(&broker)).await.ok()??)
                    .await
                    .ok()
                    .map(|()| "a deletion")
            } else {
                broker.restart(TOPIC, "view").await.ok().map(|_| "a rebuild")
            }
        };
        if let Some(done) = self.servers.request("the operator acts", act).await.flatten() {
            model.ledger.seen(done);
        }
    }
}

/// Adds the id of each event to the entry of its stream, once, by an inbox.
struct Projection(Arc<Model>, Store);

impl Projection {
    async fn project(&self, event: Envelope) -> Option<()> {
        let Self(model, view) = self;
        let name = event.text("subject")?;
        let world = view.space().world();
        world.sleep(model.between(Duration::ZERO, 50 * MILLI)).await;

        let marker = format!("{name}/{}", event.raw("streamversion")?);
        let [known, None] = &view.get_many(&[name.clone(), marker.clone()]).await.ok()?[..] else {
            return Some(());
        };
        let (before, etag) = known.clone().map(|it| (it.data, it.etag)).unwrap_or_default();
        let after = match event.event_type() == DELETED {
            true => DELETED.as_bytes().to_vec(),
            false => [&before, event.id().as_bytes()].concat(),
        };
        let changes = [
            Set::new(name, after).first_write().if_match(etag),
            Set::new(marker, "").first_write(),
        ];
        view.apply(changes.map(Change::Set).into(), Deadline::after(&**world, 5 * SECOND))
            .await
            .ok()?;
        model.chance(900).then_some(())
    }
}

impl Consumer for Projection {
    fn deliver(&self, batch: Vec<Delivery>) -> BoxFuture<'_, Vec<Verdict>> {
        Box::pin(join_all(batch.into_iter().map(async |delivery| {
            let done = self.project(Envelope::parse(&delivery.data).unwrap()).await;
            done.map_or_else(|| Verdict::retry("it failed"), |()| Verdict::Ack)
        })))
    }
}
