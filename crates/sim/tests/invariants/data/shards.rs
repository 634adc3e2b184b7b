//! While an operator keeps changing the shards, the history of each key is linearizable, a listing has each key once, and every move ends.

use super::{MILLI, SECOND, Stage, finds, plainly};
use crate::{
    cluster::{Findings, locked},
    seeds::{Outcome, Series},
};
use outrigger_kernel::{Deadline, World};
use outrigger_keyspace::memory::Memory;
use outrigger_shards::{MapChange, ShardSettings, Sharded, Strategy};
use outrigger_sim::simulation::{Node, Process};
use outrigger_state::{ApplyError, Change, Delete, ExternalStore, GetError, Set, Store};
use outrigger_work::planted::Bug;
use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
};

/// The keys that change, and all keys.
const KEYS: (usize, usize) = (3, 8);
const OPERATIONS_MAX: usize = 120;

#[test]
fn each_key_is_linearizable() {
    let sometimes = &[
        "a kill",
        "a pause",
        "a change",
        "a listing",
        "a conditional write",
        "an unknown outcome",
    ];
    Series { name: "data::shards", seeds: 25, sometimes, run }.hold();
}

#[test]
fn a_failover_of_the_new_shard_loses_no_key_silently() {
    let run =
        |seed, findings: &Findings, with_lines| super::run(seed, findings, with_lines, fail_over);
    Series {
        name: "data::shards::a_failover",
        seeds: 60,
        sometimes: &["a refusal", "a whole move"],
        run,
    }
    .hold();
}

#[test]
fn finds_planted_bugs() {
    finds(run, Bug::GuardWithoutLock, "is not linearizable");
    finds(run, Bug::CopyWithoutMarkers, "is not linearizable");
}

fn run(seed: u64, findings: &Findings, with_lines: bool) -> Outcome {
    super::run(seed, findings, with_lines, play)
}

type Value = Option<u64>;

/// It finds a value, if it is a read or has a condition, and leaves one, if it is a write.
#[derive(Clone, Copy, Debug)]
struct Operation {
    finds: Option<Value>,
    leaves: Option<Value>,
    began: u64,
    /// `None` while its outcome is unknown.
    ended: Option<u64>,
}

/// Whether the operations that are not `done` can follow in some order, from `value` on.
fn is_linearizable(
    all: &[Operation],
    (done, value): (u128, Value),
    tried: &mut BTreeSet<(u128, Value)>,
) -> bool {
    let open = || all.iter().enumerate().filter(move |(at, _)| done & 1 << at == 0);
    let Some(first_end) = open().filter_map(|(_, it)| it.ended).min() else { return true };
    let is_next =
        |it: &Operation| it.began <= first_end && it.finds.is_none_or(|found| found == value);
    tried.insert((done, value))
        && open().any(|(at, it)| {
            is_next(it) && is_linearizable(all, (done | 1 << at, it.leaves.unwrap_or(value)), tried)
        })
}

struct Play {
    stage: Arc<Stage>,
    engines: Vec<Arc<Memory>>,
    strategy: Strategy,
    /// For each key; a write that has certainly failed is `None`.
    histories: Mutex<[Vec<Option<Operation>>; KEYS.0]>,
}

fn key(number: usize) -> String {
    format!("shop||k{number}")
}

impl Play {
    fn store(&self, shard: usize, process: &Arc<Process>) -> Store {
        Store::new(self.stage.space(&self.engines[shard], process, plainly()), "shard")
    }

    fn open(&self, process: &Arc<Process>) -> Arc<Sharded> {
        let stores = (0..self.engines.len())
            .map(|at| (at.to_string(), 1, self.store(at, process).into()))
            .collect();
        Sharded::new(
            ShardSettings {
                prefix: "shop||".to_owned(),
                stores,
                strategy: self.strategy,
                pins: Vec::new(),
                former: None,
            },
            Arc::clone(process) as _,
        )
    }

    fn now(&self) -> u64 {
        self.stage.judge.mono().0
    }

    async fn read(&self, store: &Sharded, at: usize) -> Option<(Value, Option<String>)> {
        let began = self.now();
        let item = store.get_many(&[key(at)]).await.ok()?.pop()?;
        let value = item.as_ref().map(|it| String::from_utf8_lossy(&it.data).parse().unwrap());
        locked(&self.histories)[at].push(Some(Operation {
            finds: Some(value),
            leaves: None,
            began,
            ended: Some(self.now()),
        }));
        Some((value, item.map(|it| it.etag)))
    }

    async fn client(self: Arc<Self>, store: Arc<Sharded>) {
        let stage = &self.stage;
        while stage.goes_on(600 * MILLI).await {
            let at = stage.below(KEYS.0);
            let kind = stage.below(8);
            if locked(&self.histories)[at].len() > OPERATIONS_MAX - 10 {
                continue;
            }
            let found = if kind < 5 { self.read(&store, at).await } else { None };
            let leaves = (kind < 7).then(|| self.now());
            let found = found.filter(|(value, _)| value.is_some());
            let (finds, etag) = found.map_or((None, None), |(value, etag)| (Some(value), etag));
            if kind < 3 {
                continue;
            }

            let change = leaves.map_or(Change::Delete(Delete::new(key(at))), |it| {
                Change::Set(Set { etag, ..Set::new(key(at), it.to_string()) })
            });
            let operation =
                Operation { finds, leaves: Some(leaves), began: self.now(), ended: None };
            let index = locked(&self.histories)[at].len();
            locked(&self.histories)[at].push(Some(operation));

            let result =
                store.apply(vec![change], Deadline::after(&*stage.judge, 30 * SECOND)).await;
            locked(&self.histories)[at][index] = match result {
                Ok(()) => {
                    stage.findings.count(if finds.is_some() {
                        "a conditional write"
                    } else {
                        "a write"
                    });
                    Some(Operation { ended: Some(self.now()), ..operation })
                }
                Err(error) if error.may_have_effect() => {
                    stage.findings.count("an unknown outcome");
                    Some(operation)
                }
                Err(ApplyError::Refused(refusal)) => {
                    return stage.findings.report(refusal.to_string());
                }
                Err(_) => None,
            };
        }
    }

    async fn list(&self, store: &Sharded) -> Result<Vec<String>, GetError> {
        let mut keys = Vec::new();
        let mut after = None;
        loop {
            let page = store.list("shop||", after.as_deref(), 3).await?;
            keys.extend(page.entries.into_iter().map(|it| it.key));
            after = page.next;
            if after.is_none() {
                keys.sort();
                if keys.windows(2).any(|it| it[0] == it[1])
                    || !keys.ends_with(&(KEYS.0..KEYS.1).map(key).collect::<Vec<_>>())
                {
                    self.stage.findings.report(format!("a listing has {keys:?}"));
                }
                self.stage.findings.count("a listing");
                return Ok(keys);
            }
        }
    }

    async fn operator(self: Arc<Self>, store: Arc<Sharded>) {
        let stage = &self.stage;
        while stage.goes_on(SECOND).await {
            let [shard, other] = [(); 2].map(|()| stage.below(self.engines.len()).to_string());
            let pattern = format!("k{}", stage.below(KEYS.0));
            let change = match stage.below(7) {
                0 | 1 => {
                    MapChange::Add { shard, weight: Some(1 + 3 * u32::from(stage.below(2) == 0)) }
                }
                2 => MapChange::Remove { shard },
                3 => MapChange::Split { from: shard, to: other, at: None },
                4 => MapChange::Pin { pattern, shard },
                5 => MapChange::Unpin { pattern },
                _ => MapChange::Rebalance,
            };
            if store.change(&change, false).await.is_ok_and(|plan| plan.changes) {
                stage.findings.count("a change");
            }
            drop(self.list(&store).await);
        }
    }
}

async fn play(stage: Arc<Stage>, nodes: Vec<Node>) {
    let engines = (0..3).map(|_| Memory::new(Arc::clone(&stage.judge) as _)).collect();
    let strategy = [Strategy::Hash, Strategy::Range][stage.below(2)];
    let play = Arc::new(Play {
        stage: Arc::clone(&stage),
        engines,
        strategy,
        histories: Mutex::default(),
    });

    // Half of the runs take over a store that has the keys.
    let own = play.open(&stage.judge);
    let is_adopted = stage.below(2) == 0;
    let changes = || (KEYS.0..KEYS.1).map(|at| Change::Set(Set::new(key(at), "0"))).collect();
    let soon = || Deadline::after(&*stage.judge, 30 * SECOND);
    while !(is_adopted && play.store(0, &stage.judge).apply(changes(), soon()).await.is_ok()
        || own.apply_bulk(changes(), soon()).await.is_ok())
    {}

    for node in nodes.into_iter().take(3) {
        let play = Arc::clone(&play);
        stage.spawn(Arc::clone(&stage).disturb(node, move |process| {
            let store = play.open(&process);
            drop(process.spawn("client", Box::pin(Arc::clone(&play).client(Arc::clone(&store)))));
            drop(
                process.spawn("operator", Box::pin(Arc::clone(&play).operator(Arc::clone(&store)))),
            );
            drop(
                process.spawn("mover", Box::pin(async move { match store.keep_moving().await {} })),
            );
        }));
    }

    stage.judge.sleep(20 * SECOND).await;
    stage.calm.cancel();
    stage.judge.sleep(2 * SECOND).await;
    while own.status(None).await.unwrap().moving.is_some() {
        stage.judge.sleep(SECOND).await;
    }

    for at in 0..KEYS.0 {
        play.read(&own, at).await.unwrap();
        let history: Vec<_> = locked(&play.histories)[at].iter().flatten().copied().collect();
        if !is_linearizable(&history, (0, None), &mut BTreeSet::new()) {
            stage.findings.report(format!("{} is not linearizable: {history:?}", key(at)));
        }
    }

    let mut stored = Vec::new();
    for shard in 0..play.engines.len() {
        let entries = play.store(shard, &stage.judge).list("", None, 1_000).await.unwrap().entries;
        stored.extend(entries.into_iter().map(|it| it.key).filter(|it| !it.contains("||shards||")));
    }
    stored.sort();
    if stored != play.list(&own).await.unwrap() {
        stage.findings.report(format!("the shards are left with {stored:?}"));
    }
}

/// All keys move to one shard, which goes back to an earlier state at some point of the move.
async fn fail_over(stage: Arc<Stage>, _: Vec<Node>) {
    let engines = (0..2).map(|_| Memory::new(Arc::clone(&stage.judge) as _)).collect();
    let play = Play {
        stage: Arc::clone(&stage),
        engines,
        strategy: Strategy::Hash,
        histories: Mutex::default(),
    };

    let judge = &stage.judge;
    let keys = (0..KEYS.1).map(key).collect::<Vec<_>>();
    let own = play.open(judge);
    let target = play.store(1, judge);
    let soon = || Deadline::after(&**judge, 30 * SECOND);
    let values = || keys.iter().map(|key| Change::Set(Set::new(key, "0"))).collect();
    while play.store(0, judge).apply(values(), soon()).await.is_err() {}

    let pin = MapChange::Pin { pattern: "k*".to_owned(), shard: "1".to_owned() };
    while !own.change(&pin, false).await.is_ok_and(|plan| plan.changes)
        && !own.status(None).await.is_ok_and(|it| !it.pins.is_empty())
    {}

    let mover = Arc::clone(&own);
    let mut states = Vec::new();
    let count = 2 + stage.below(6);
    stage.spawn(async move { match mover.keep_moving().await {} });
    for _ in 0..3_000 {
        let state = target.list("", None, 100).await.unwrap().entries;
        states.push(state.into_iter().map(|it| (it.key, it.item.data)).collect::<Vec<_>>());
        states.dedup();
        if states.len() == count {
            break;
        }
        judge.sleep(MILLI).await;
    }

    let earlier = &states[stage.below(states.len())];
    let all: BTreeSet<_> = states.iter().flatten().map(|(key, _)| key).chain(&keys).collect();
    let back = |key: &&String| match earlier.iter().find(|it| it.0 == **key) {
        Some((key, data)) => Change::Set(Set::new(key, data.clone())),
        None => Change::Delete(Delete::new(*key)),
    };
    stage.calm.cancel();
    while target.apply(all.iter().map(back).collect(), soon()).await.is_err() {}

    judge.sleep(60 * SECOND).await;
    match own.get_many(&keys).await {
        Ok(found) if found.iter().all(Option::is_some) => stage.findings.count("a whole move"),
        Err(GetError::Refused(_)) => stage.findings.count("a refusal"),
        other => stage.findings.report(format!("a read gives {other:?}")),
    }
}
