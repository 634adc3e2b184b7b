//! The adapter for cached stores: each key has one writer, and readers in all processes check how old its value is.

#![expect(clippy::unwrap_used, reason = "a failure here is the test's failure")]

use super::{
    Block, finds, hold,
    model::{Host, Model, Servers},
    plan::{MILLI, SECOND},
};
use crate::cluster::locked;
use outrigger_kernel::{BoxFuture, Deadline, StorageName, World};
use outrigger_keyspace::{Space, StoreFault, memory::Memory};
use outrigger_state::{
    AnyStore, ApplyError, Cache, CacheSettings, Change, Delete, ExternalStore, GetError, Item,
    Listing, Set, Store, TRUSTED_FOR,
};
use outrigger_work::planted::Bug;
use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

const KEYS: [&str; 2] = ["a", "b"];
/// Enough that some read meets a process in the short time in which it is cut off.
const READERS_PER_KEY: usize = 2;
const TTL: Duration = Duration::from_secs(20);
/// When the processes stop their caches, which read their log several times a second.
const END: Duration = Duration::from_secs(200);

#[test]
fn reads_are_fresh_and_no_write_is_lost() {
    hold::<Cached>();
}

#[test]
fn finds_planted_bugs() {
    finds::<Cached>(Bug::TrustCacheWhenCutOff, "is not seen");
    finds::<Cached>(Bug::DropNewerPendingWrite, "is lost");
}

/// A write of a key: its value or none, and from when on every read must see it, if it was acknowledged.
type Written = (Option<String>, Option<Duration>);

struct Cached {
    model: Arc<Model>,
    servers: Servers<Arc<Cache>>,
    database: Arc<Database>,
    writes_back: bool,
    writes: Mutex<[Vec<Written>; 2]>,
}

impl Block for Cached {
    const NAME: &'static str = "work::cache";
    const SEEDS: u64 = 50;
    const SOMETIMES: &'static [&'static str] = &["a hit", "a write back", "a write through"];
    const CLAIMS_WORK: bool = false;
    const FAVOURS_OUTAGES: bool = true;

    fn begin(model: &Arc<Model>) -> Arc<Self> {
        let world = Arc::clone(&model.judge) as Arc<dyn World>;
        let store = Store::new(Space::new(Memory::new(Arc::clone(&world)), world), "database");
        let own = Arc::new(Self {
            model: Arc::clone(model),
            servers: Servers::new(model),
            database: Arc::new(Database(Arc::clone(model), store)),
            writes_back: model.chance(600),
            writes: Mutex::new([(); 2].map(|()| vec![(None, Some(Duration::ZERO))])),
        });

        for key in 0..KEYS.len() {
            model.spawn(Duration::ZERO, Arc::clone(&own).writer(key));
            for _ in 0..READERS_PER_KEY {
                model.spawn(Duration::ZERO, Arc::clone(&own).reader(key));
            }
        }
        own
    }

    async fn serve(self: Arc<Self>, host: Host) {
        let cache = self.cache(&host.space);
        let ending = async {
            host.stop
                .run_until_cancelled(
                    host.process.sleep(END.saturating_sub(self.model.ledger.now())),
                )
                .await;
            cache.close().await;
        };
        futures_util::join!(self.servers.serve(&host, Arc::clone(&cache)), ending);
    }

    async fn conclude(self: Arc<Self>) {
        let cache = self.cache(&self.model.space);
        self.model.sleep(60 * SECOND).await;
        cache.close().await;
        for (key, name) in KEYS.iter().enumerate() {
            self.check(key, self.database.1.get(name).await.unwrap(), Duration::MAX, "is lost");
        }
    }
}

impl Cached {
    fn cache(&self, space: &Space) -> Arc<Cache> {
        let settings = CacheSettings {
            store: "database".to_owned(),
            owner: (StorageName::new("", "shop"), "cache".to_owned()),
            ttl: TTL,
            bytes_max: 1 << 20,
            writes_back: self.writes_back,
            flush_interval: 100 * MILLI,
            pending_max: 1_000,
        };
        Cache::start(
            space.clone(),
            AnyStore::External(Arc::clone(&self.database) as _),
            settings,
            Box::new(|| ()),
        )
    }

    async fn pause(&self, count: u32) {
        self.model
            .sleep(
                self.model
                    .between(Duration::ZERO, self.model.plan.horizon.min(END / 3) * 3 / count),
            )
            .await;
    }

    async fn writer(self: Arc<Self>, key: usize) {
        let ledger = &self.model.ledger;
        for number in 0..20 {
            // The last ones come in a burst, so that one of them meets the flush of another.
            self.pause(if number < 14 { 14 } else { 200 }).await;
            let value = self.model.chance(850).then(|| number.to_string());
            let sent = ledger.now();
            let change = value.clone().map_or(Change::Delete(Delete::new(KEYS[key])), |it| {
                Change::Set(Set::new(KEYS[key], it))
            });
            locked(&self.writes)[key].push((value, None));

            let own = Arc::clone(&self);
            let deadline = Deadline::after(&*self.model.judge, 10 * SECOND);
            let write = async move |cache: Arc<Cache>| {
                if own.writes_back {
                    return cache.write_back(vec![change], deadline).await;
                }
                let writing = cache.write_through(vec![KEYS[key].to_owned()], deadline).await?;
                let result = own.database.apply(vec![change], deadline).await;
                writing.end(true).await;
                result
            };

            if self.servers.request(&format!("write {number} of {}", KEYS[key]), write).await
                == Some(Ok(()))
            {
                ledger.seen(if self.writes_back { "a write back" } else { "a write through" });
                let bound = if !self.writes_back && ledger.has_faults_since(sent) {
                    TTL
                } else {
                    TRUSTED_FOR
                };
                locked(&self.writes)[key].last_mut().unwrap().1 = Some(ledger.now() + bound);
            }
        }
    }

    async fn reader(self: Arc<Self>, key: usize) {
        for _ in 0..80 {
            self.pause(80).await;
            let began = self.model.ledger.now();
            let model = Arc::clone(&self.model);
            let read = async move |cache: Arc<Cache>| {
                let keys = [KEYS[key].to_owned()];
                let Some((items, _)) = cache.cached(&keys) else { return cache.read(&keys).await };
                model.ledger.seen("a hit");
                Ok(items)
            };

            if let Some(Ok(mut items)) =
                self.servers.request(&format!("a read of {}", KEYS[key]), read).await
            {
                self.check(key, items.pop().flatten(), began, "is not seen");
            }
        }
    }

    /// `found` must be of the last write that had to be seen at the time `at`, of a later one, or of one whose outcome is unknown.
    fn check(&self, key: usize, found: Option<Item>, at: Duration, or_else: &str) {
        let writes = &locked(&self.writes)[key];
        let found = found.map(|it| String::from_utf8_lossy(&it.data).into_owned());
        let due = writes.iter().rposition(|(_, due)| due.is_some_and(|due| due <= at)).unwrap();
        if !writes
            .iter()
            .enumerate()
            .any(|(number, (value, known))| *value == found && (number >= due || known.is_none()))
        {
            self.model
                .ledger
                .broken(format!("{} is {found:?}: {:?} {or_else}", KEYS[key], writes[due]));
        }
    }
}

/// The store behind the caches. It is slow, and sometimes loses an answer.
struct Database(Arc<Model>, Store);

impl Database {
    async fn travel(&self) {
        self.0.sleep(self.0.between(Duration::ZERO, 60 * MILLI)).await;
    }
}

impl ExternalStore for Database {
    fn get_many<'a>(
        &'a self,
        keys: &'a [String],
    ) -> BoxFuture<'a, Result<Vec<Option<Item>>, GetError>> {
        Box::pin(async {
            let found = self.1.get_many(keys).await;
            self.travel().await;
            found
        })
    }

    fn apply(
        &self,
        changes: Vec<Change>,
        deadline: Deadline,
    ) -> BoxFuture<'_, Result<(), ApplyError>> {
        Box::pin(async move {
            self.travel().await;
            self.1.apply(changes, deadline).await?;
            self.travel().await;
            let is_lost =
                self.0.plan.has_faults && !self.0.calm.is_cancelled() && self.0.chance(20);
            if is_lost { Err(StoreFault::Unknown("no answer".to_owned()).into()) } else { Ok(()) }
        })
    }

    fn list<'a>(
        &'a self,
        prefix: &'a str,
        after: Option<&'a str>,
        limit: usize,
    ) -> BoxFuture<'a, Result<Listing, GetError>> {
        Box::pin(self.1.list(prefix, after, limit))
    }

    fn capabilities(&self) -> &'static [&'static str] {
        &["ETAG"]
    }
}
