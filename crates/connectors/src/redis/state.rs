//! State in Redis, stored as Dapr's component does: a hash for each key.
//!
//! | field | what |
//! |---|---|
//! | `data` | the value as it was given |
//! | `version` | the etag: a number that grows with every change |
//! | `first-write` | there once a change asked for the first write: from then on, changes have to name the etag |
//!
//! The lifetime is that of the key. A plain string is read too, and replaced by a hash when it is written. A document that
//! Dapr wrote with the JSON module has the same fields, and stays a document as long as its values are JSON.

use super::{RedisClient, RedisFault, client::ScanPage, replication::ReplicatedWrites, topology};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use outrigger_kernel::{
    BoxFuture, Deadline, Wall, World, logical::HybridStamp, whole_millis, within,
};
use outrigger_keyspace::StoreFault;
use outrigger_state::{
    ANSWER_BYTES_MAX, ApplyError, Change, Concurrency, ExternalStore, GetError, Guarded,
    GuardedItems, Item, Listed, Listing, OPERATIONS_MAX, Refusal, Set, StoredKey, Ttl,
};
use redis::{Script, ScriptInvocation, cmd, pipe};
use std::{
    sync::{Arc, LazyLock},
    time::Duration,
};
use tokio::sync::OnceCell;

/// How many keys a probe writes, and the time that it has. The keys expire after that.
const PROBED_KEYS: u8 = 8;
const PROBE_TIME: Duration = Duration::from_secs(2);
/// Maximum number of concurrent reads.
const READS_AT_ONCE: usize = 64;
/// Maximum `COUNT` of one `SCAN`.
const SCAN_MAX: usize = 10_000;

/// Checks every condition, then applies every change. Each key has five arguments: the operation (`set`, `del`, `check`), the
/// condition (`any`, `absent`, or an etag), the value, the TTL in milliseconds (0 for none), and whether the key is
/// marked as first-write. Returns 0, or the 1-based index of the first key whose condition fails.
///
/// Redis does not undo a script that fails, so the permissions are checked with the conditions, where it can (from 7.0).
static APPLY: LazyLock<Script> = LazyLock::new(|| {
    Script::new(
        r#"
local known, other, document = {}, {}, {}
local function member(key, path)
  local found = redis.pcall("JSON.GET", key, path)
  return type(found) == "string" and found
end
local denied
local function needs(command, ...)
  if redis.acl_check_cmd and not redis.acl_check_cmd(command, ...) then denied = command end
end
for i, key in ipairs(KEYS) do
  local at = (i - 1) * 5
  local set, wanted = ARGV[at + 1] == "set", ARGV[at + 2]
  if set or wanted ~= "any" then
    local found = redis.pcall("HMGET", key, "version", "first-write")
    other[i] = found.err ~= nil
    if other[i] and not string.find(found.err, "WRONGTYPE") then return found end
    if other[i] and redis.call("TYPE", key).ok == "ReJSON-RL" then
      found = {member(key, ".version"), member(key, ".first-write")}
      document[i] = tonumber(found[1]) ~= nil
    end
    known[i] = (document[i] or not other[i]) and found[1]
    if wanted == "absent" then
      if other[i] or known[i] then return i end
    elseif wanted ~= "any" then
      if known[i] ~= wanted then return i end
    elseif known[i] and found[2] then
      return i
    end
  end
  if other[i] or not set then needs("DEL", key) end
  if set then needs("HSET", key, "data", "") end
  if set and document[i] then
    needs("JSON.SET", key, ".", "0")
    needs("JSON.DEL", key, ".")
  end
  if set and ARGV[at + 4] ~= "0" then
    needs("PEXPIRE", key, "1")
  elseif set and known[i] then
    needs("PERSIST", key)
  end
end
if denied then
  return redis.error_reply("NOPERM this user has no permissions to run the '" .. denied .. "' command")
end
for i, key in ipairs(KEYS) do
  local at = (i - 1) * 5
  if ARGV[at + 1] == "del" then
    redis.call("DEL", key)
  elseif ARGV[at + 1] == "force" then
    -- A server that is full lets a script go on once it has begun to write.
    redis.pcall("HDEL", key, "")
  elseif ARGV[at + 1] == "set" then
    local version, first = string.format("%.0f", (known[i] or 0) + 1), ARGV[at + 5] == "1"
    local stored = document[i] and redis.pcall("JSON.SET", key, ".data", ARGV[at + 3])
    if stored and not stored.err then
      redis.call("JSON.SET", key, ".version", version)
      if first then
        redis.call("JSON.SET", key, ".first-write", 0)
      else
        redis.call("JSON.DEL", key, ".first-write")
      end
    else
      if other[i] then redis.call("DEL", key) end
      redis.call("HSET", key, "data", ARGV[at + 3], "version", version)
      if first then redis.call("HSET", key, "first-write", 0) end
    end
    if ARGV[at + 4] ~= "0" then
      redis.call("PEXPIRE", key, ARGV[at + 4])
    elseif known[i] then
      redis.call("PERSIST", key)
    end
  end
end
return 0
"#,
    )
});

/// [`APPLY`] for the most common request, at less cost to the server: one value without a condition or a lifetime.
/// A second key is a guard, with its etag. Returns -1, and changes nothing, for a key that is not a hash.
static SET: LazyLock<Script> = LazyLock::new(|| {
    Script::new(
        r#"
local key, call = KEYS[1], redis.call
if KEYS[2] and call("HGET", KEYS[2], "version") ~= ARGV[2] then return 1 end
local protected = redis.pcall("HEXISTS", key, "first-write")
if protected == 1 then return #KEYS end
if protected ~= 0 then
  if not string.find(protected.err, "WRONGTYPE") then return protected end
  return -1
end
call("HSET", key, "data", ARGV[1])
if call("HINCRBY", key, "version", "1") > 1 then call("PERSIST", key) end
return 0
"#,
    )
});

/// The key and the etag of a shard's guard.
type Guard<'a> = Option<(&'a str, &'a str)>;

/// Whether the changes of a request must be applied together.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Atomicity {
    Transaction,
    /// It may be split.
    Bulk,
}

/// A state store in Redis.
pub(crate) struct RedisState {
    client: RedisClient,
    location: String,
    replicated: ReplicatedWrites,
    takes_fences: OnceCell<bool>,
    world: Arc<dyn World>,
}

impl RedisState {
    pub(crate) fn new(client: RedisClient, world: Arc<dyn World>) -> Self {
        let location = format!("database {} of Redis at {}", client.database(), client.place());
        Self {
            location,
            takes_fences: OnceCell::new(),
            replicated: ReplicatedWrites::new(&client, Arc::clone(&world)),
            client,
            world,
        }
    }

    async fn get(&self, key: &str) -> Result<Option<Item>, RedisFault> {
        let mut reading = pipe();
        reading.cmd("HMGET").arg(key).arg("data").arg("version").cmd("PTTL").arg(key);
        type Reply = ((Option<Vec<u8>>, Option<String>), i64);
        let ((data, version), ttl): Reply = match self.client.read_all(&reading).await {
            Err(fault) if fault.code() == Some("WRONGTYPE") => return self.get_other(key).await,
            reply => reply?,
        };
        Ok(data.zip(version).and_then(|(data, etag)| self.item(data.into(), etag, ttl)))
    }

    /// Reads a key that is not a hash: a plain string, which has no etag, or a document of the JSON module.
    async fn get_other(&self, key: &str) -> Result<Option<Item>, RedisFault> {
        let mut reading = pipe();
        reading.cmd("GET").arg(key).cmd("PTTL").arg(key);
        match self.client.read_all::<(Option<Vec<u8>>, i64)>(&reading).await {
            Err(fault) if fault.code() == Some("WRONGTYPE") => {}
            reply => {
                let (stored, ttl) = reply?;
                return Ok(stored.and_then(|data| self.item(data.into(), String::new(), ttl)));
            }
        }
        #[derive(serde::Deserialize)]
        struct Document {
            data: Box<serde_json::value::RawValue>,
            version: Option<u64>,
        }
        let mut reading = pipe();
        reading.cmd("JSON.GET").arg(key).cmd("PTTL").arg(key);

        let (stored, ttl): (Option<Vec<u8>>, i64) = match self.client.read_all(&reading).await {
            Err(fault) if fault.code().is_some() => {
                let kind: String = self.client.read(cmd("TYPE").arg(key)).await?;
                let foreign =
                    format!("the key {key:?} in {} is a {kind}, not state", self.location);
                return Err(if kind == "ReJSON-RL" { fault } else { fault.saying(foreign) });
            }
            reply => reply?,
        };

        let document = stored.and_then(|text| serde_json::from_slice::<Document>(&text).ok());
        Ok(document.and_then(|Document { data, version }| {
            let etag = version.map(|version| version.to_string()).unwrap_or_default();
            self.item(Bytes::copy_from_slice(data.get().as_bytes()), etag, ttl)
        }))
    }

    fn item(&self, data: Bytes, etag: String, ttl: i64) -> Option<Item> {
        item_with_ttl(data, etag, ttl, self.world.wall())
    }

    /// Checks the request, and applies it before `due`.
    async fn apply_in_time(
        &self,
        changes: Vec<Change>,
        atomicity: Atomicity,
        guard: Guard<'_>,
        due: Deadline,
    ) -> Result<(), ApplyError> {
        if changes.len() > OPERATIONS_MAX {
            return Err(ApplyError::TooManyOperations { count: changes.len() });
        }

        let is_malformed = |etag: &&str| !etag.bytes().all(|byte| byte.is_ascii_digit());
        for change in &changes {
            if let Some(etag) = change.etag().filter(is_malformed) {
                let key = change.key().to_owned();
                let etag = etag.to_owned();
                return Err(ApplyError::EtagMalformed { key, etag });
            }
        }

        if due.expired(self.world.mono()) {
            return Err(ApplyError::TooLate);
        }
        let outcome = within(&*self.world, due, self.apply_all(&changes, atomicity, guard)).await;
        outcome.unwrap_or(Err(ApplyError::Store(StoreFault::Elapsed)))
    }

    async fn apply_all(
        &self,
        changes: &[Change],
        atomicity: Atomicity,
        guard: Guard<'_>,
    ) -> Result<(), ApplyError> {
        let is_strong = changes.iter().any(Change::is_strong);
        let client = if is_strong { &self.replicated.client } else { &self.client };
        match apply_together(client, changes, guard).await {
            // A cluster, or a proxy before several servers, cannot change keys of several slots together.
            Err(fault)
                if fault.code() == Some("CROSSSLOT")
                    && (atomicity == Atomicity::Bulk || client.is_cluster()) =>
            {
                apply_separately(client, changes).await?;
            }
            outcome => outcome??,
        }

        if is_strong {
            self.replicated.confirm(changes.iter().map(Change::key)).await?;
        }
        Ok(())
    }

    async fn list_from(
        &self,
        prefix: &str,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Listing, GetError> {
        // Each server of a cluster lists its own keys. `after` holds its first slot, its scan cursor, the topology so far, and the id of its process.
        let mut after = after.unwrap_or_default().split(' ');
        let slot = after.next().and_then(|slot| slot.parse().ok()).unwrap_or_default();
        let cursor = after.next().unwrap_or("0");
        let mut scan = cmd("SCAN");
        scan.arg(cursor).arg("MATCH").arg(format!("{}*", escape_glob(prefix)));
        scan.arg("COUNT").arg(limit.clamp(1, SCAN_MAX));
        let is_start = cursor == "0";
        let mut scanned = self.client.scan(slot, &scan).await.map_err(RedisFault::for_read)?;
        if scanned.is_of_another {
            scanned = self.client.scan(slot, &scan).await.map_err(RedisFault::for_read)?;
        }

        let ScanPage { cursor, keys, run, nodes, is_of_another } = scanned;
        let topology = topology::fingerprint(&nodes);
        if after.next().is_some_and(|earlier| earlier != topology) {
            let why = "slots of the Redis Cluster have moved while its keys were listed";
            return Err(GetError::Refused(Refusal::interrupted(why.to_owned())));
        } else if is_of_another {
            return Err(self.client.lost().into());
        } else if after.next().is_some_and(|earlier| !is_start && earlier != run) {
            let why = "Redis has restarted or failed over since the page before".to_owned();
            return Err(GetError::Refused(Refusal::interrupted(why)));
        }

        let later = topology::primaries(&nodes)
            .map(|node| node.first_slot)
            .filter(|first_slot| *first_slot > slot);
        let slot = if cursor == "0" { later.min() } else { Some(slot) };
        let next = slot.map(|slot| format!("{slot} {cursor} {topology} {run}"));
        let items = all_of(keys.len(), |at| self.get_listed(&keys[at])).await?;
        let entries = keys.into_iter().zip(items);
        let entries = entries.filter_map(|(key, item)| Some(Listed { key, item: item? }));
        Ok(Listing { entries: entries.collect(), next })
    }

    /// Whether `key` is a hash with a field that state does not have.
    async fn has_other_fields(&self, key: &str) -> Result<bool, RedisFault> {
        match self.client.read::<Vec<Vec<u8>>>(cmd("HKEYS").arg(key)).await {
            Err(fault) if fault.code() == Some("WRONGTYPE") => Ok(false),
            fields => Ok(fields?
                .iter()
                .any(|field| !matches!(&field[..], b"data" | b"version" | b"first-write"))),
        }
    }

    /// Skips the keys of other components, such as the stream of a topic.
    async fn get_listed(&self, key: &str) -> Result<Option<Item>, RedisFault> {
        let fault = match self.get(key).await {
            Err(fault) if fault.code().is_some() => fault,
            reply => return reply,
        };
        let kind: String = self.client.read(cmd("TYPE").arg(key)).await?;
        if ["hash", "string", "ReJSON-RL"].contains(&&*kind) { Err(fault) } else { Ok(None) }
    }
}

/// The items that `read` returns for `0..count`, within the limit of one answer.
async fn all_of<F: Future<Output = Result<Option<Item>, RedisFault>>>(
    count: usize,
    read: impl Fn(usize) -> F,
) -> Result<Vec<Option<Item>>, GetError> {
    let reading = stream::iter(0..count).map(read).buffered(READS_AT_ONCE);
    let mut bytes = 0;
    let sized = reading.map_err(GetError::from).and_then(|item| {
        bytes += item.as_ref().map_or(0, |item| item.data.len());
        let fits = bytes <= ANSWER_BYTES_MAX;
        std::future::ready(if fits { Ok(item) } else { Err(GetError::AnswerTooLarge) })
    });
    sized.try_collect().await
}

impl ExternalStore for RedisState {
    fn get_many<'a>(
        &'a self,
        keys: &'a [String],
    ) -> BoxFuture<'a, Result<Vec<Option<Item>>, GetError>> {
        Box::pin(async move {
            if let [key] = keys {
                return Ok(vec![self.get(key).await?]);
            }

            all_of(keys.len(), |at| self.get(&keys[at])).await
        })
    }

    fn apply(&self, changes: Vec<Change>, due: Deadline) -> BoxFuture<'_, Result<(), ApplyError>> {
        Box::pin(self.apply_in_time(changes, Atomicity::Transaction, None, due))
    }

    fn apply_bulk(
        &self,
        changes: Vec<Change>,
        due: Deadline,
    ) -> BoxFuture<'_, Result<(), ApplyError>> {
        Box::pin(self.apply_in_time(changes, Atomicity::Bulk, None, due))
    }

    fn list<'a>(
        &'a self,
        prefix: &'a str,
        after: Option<&'a str>,
        limit: usize,
    ) -> BoxFuture<'a, Result<Listing, GetError>> {
        Box::pin(self.list_from(prefix, after, limit))
    }

    fn guarded(&self) -> Option<&dyn Guarded> {
        (!self.client.is_cluster()).then_some(self)
    }

    fn find_foreign<'a>(
        &'a self,
        entries: &'a [Listed],
    ) -> BoxFuture<'a, Result<Option<String>, GetError>> {
        Box::pin(async move {
            let checks =
                stream::iter(0..entries.len()).map(|at| self.has_other_fields(&entries[at].key));
            let verdicts: Vec<bool> = checks.buffered(READS_AT_ONCE).try_collect().await?;
            Ok(verdicts
                .into_iter()
                .position(|is_foreign| is_foreign)
                .map(|at| entries[at].key.clone()))
        })
    }

    fn location(&self) -> Option<&str> {
        Some(&self.location)
    }

    fn capabilities(&self) -> &'static [&'static str] {
        if self.client.is_cluster() {
            crate::capabilities::REDIS_CLUSTER
        } else {
            crate::capabilities::TRANSACTIONAL
        }
    }
}

impl Guarded for RedisState {
    /// What looks like one server may be a proxy before several, and its user may lack a permission.
    fn takes_fences<'a>(
        &'a self,
        unused: &'a (dyn Fn(u8) -> String + Sync),
    ) -> BoxFuture<'a, bool> {
        let probe = move || async move {
            let set =
                |number| Change::Set(Set::new(unused(number), "").expiring(Ttl::After(PROBE_TIME)));
            let changes = Vec::from_iter((0..PROBED_KEYS).map(set));
            match apply_together(&self.client, &changes, None).await {
                Err(fault) if matches!(fault.code(), Some("CROSSSLOT" | "NOPERM")) => {
                    tracing::warn!(%fault, "the writes of actors are not fenced in this store");
                    Ok(false)
                }
                outcome => outcome.map(|_| true),
            }
        };
        Box::pin(async move {
            let due = Deadline::after(&*self.world, PROBE_TIME);
            let answer = within(&*self.world, due, self.takes_fences.get_or_try_init(probe)).await;
            !matches!(answer, Ok(Ok(false)))
        })
    }

    fn get_with_guard<'a>(
        &'a self,
        guard: &'a str,
        keys: &'a [String],
    ) -> BoxFuture<'a, Result<GuardedItems, GetError>> {
        Box::pin(async move {
            let mut etag = cmd("HGET");
            etag.arg(guard).arg("version");
            if let [key] = keys {
                let mut reading = pipe();
                reading.cmd("HMGET").arg(key).arg("data").arg("version").cmd("PTTL").arg(key);
                type Reply = ((Option<Vec<u8>>, Option<String>), i64, Option<String>);
                match self.client.read_all::<Reply>(reading.add_command(etag.clone())).await {
                    Ok(((data, version), ttl, etag)) => {
                        let item = data
                            .zip(version)
                            .and_then(|(data, version)| self.item(data.into(), version, ttl));
                        return Ok((vec![item], etag));
                    }
                    Err(fault) if fault.code() == Some("WRONGTYPE") => {}
                    Err(fault) => return Err(fault.into()),
                }
            }
            Ok((self.get_many(keys).await?, self.client.read(&etag).await?))
        })
    }

    fn apply_with_guard<'a>(
        &'a self,
        guard: (&'a str, &'a str),
        changes: Vec<Change>,
        due: Deadline,
    ) -> BoxFuture<'a, Result<(), ApplyError>> {
        Box::pin(self.apply_in_time(changes, Atomicity::Transaction, Some(guard), due))
    }

    fn evicts(&self) -> BoxFuture<'_, Option<String>> {
        Box::pin(async {
            let info: redis::InfoDict = self.client.read(cmd("INFO").arg("memory")).await.ok()?;
            let policy = info.get::<String>("maxmemory_policy")?;
            (info.get::<u64>("maxmemory")? > 0 && policy != "noeviction")
                .then(|| format!("its maxmemory-policy is {policy}, and must be noeviction"))
        })
    }
}

/// Applies all changes atomically. The inner error is a condition that does not hold.
async fn apply_together(
    client: &RedisClient,
    changes: &[Change],
    guard: Guard<'_>,
) -> Result<Result<(), ApplyError>, RedisFault> {
    // Both scripts return the number of the key whose condition fails, or 0. It stays -1 where `SET` cannot do the work.
    let mut failed: i64 = -1;
    if let [change @ Change::Set(set)] = changes
        && (change.etag(), change.concurrency()) == (None, Concurrency::LastWrite)
        && milliseconds(set.ttl) == 0
        && !(guard.is_some() && StoredKey::parse(&set.key).is_of_shards())
    {
        let mut run = SET.key(change.key());
        run.arg(&set.data[..]).key(guard.map(|(key, _)| key)).arg(guard.map(|(_, etag)| etag));
        failed = client.run(&SET, &run).await?;
    }

    if failed < 0 {
        failed = client.run(&APPLY, &script(changes, guard)).await?;
    }

    let mut keys = guard.map(|(key, _)| key).into_iter().chain(changes.iter().map(Change::key));
    let failed_key = usize::try_from(failed - 1).ok().and_then(|index| keys.nth(index));
    Ok(failed_key.map_or(Ok(()), |key| Err(ApplyError::EtagMismatch { key: key.to_owned() })))
}

/// Applies one change after the other, up to the first that fails.
async fn apply_separately(client: &RedisClient, changes: &[Change]) -> Result<(), ApplyError> {
    for (done, change) in changes.chunks(1).enumerate() {
        let outcome = apply_together(client, change, None).await;
        outcome.map_err(|fault| {
            if done > 0 && !fault.is_full() { fault.after_write() } else { fault }
        })??;
    }
    Ok(())
}

/// [`APPLY`] with the arguments for `changes`.
fn script(changes: &[Change], guard: Guard<'_>) -> ScriptInvocation<'static> {
    let mut run = APPLY.prepare_invoke();
    if let Some((key, etag)) = guard {
        // A full shard must take the small keys of the sharded store itself, or it could not be relieved.
        let is_own = changes.iter().all(|change| StoredKey::parse(change.key()).is_of_shards());
        run.key(key).arg(if is_own { "force" } else { "check" }).arg(etag).arg("").arg(0).arg(0);
    }

    for change in changes {
        let wanted = match (change.etag(), change.concurrency()) {
            (Some(etag), _) => etag,
            (None, Concurrency::FirstWrite | Concurrency::IfAbsent) => "absent",
            (None, Concurrency::LastWrite) => "any",
        };
        let is_first_write = change.concurrency() == Concurrency::FirstWrite;
        run.key(change.key());
        match change {
            Change::Delete(_) => run.arg("del").arg(wanted).arg("").arg(0).arg(0),
            Change::Set(set) => {
                let ttl = milliseconds(set.ttl);
                run.arg("set")
                    .arg(wanted)
                    .arg(&set.data[..])
                    .arg(ttl)
                    .arg(i32::from(is_first_write))
            }
        };
    }
    run
}

/// `ttl` is the reply of `PTTL`, a command after the one that has read `data`. `None` if the key has expired between the two.
fn item_with_ttl(data: Bytes, etag: String, ttl: i64, now: Wall) -> Option<Item> {
    /// The reply for a key that does not exist. That for one without a TTL is -1.
    const NO_KEY: i64 = -2;
    let expires_at = u64::try_from(ttl).ok().map(|left| now.plus(Duration::from_millis(left)));
    let item = Item { data, content_type: None, etag, expires_at, stamp: HybridStamp::default() };
    (ttl != NO_KEY).then_some(item)
}

/// The TTL in milliseconds; 0 for none.
fn milliseconds(ttl: Ttl) -> u64 {
    /// The longest TTL that Redis accepts without overflow, 285 million years.
    const MAX: u64 = i64::MAX as u64 / 1_024;
    match ttl {
        Ttl::Never | Ttl::After(Duration::ZERO) => 0,
        Ttl::After(ttl) => whole_millis(ttl).clamp(1, MAX),
    }
}

/// Escapes `text` so that it matches only itself as a glob pattern.
pub(super) fn escape_glob(text: &str) -> String {
    let mut pattern = String::with_capacity(text.len());
    for letter in text.chars() {
        if matches!(letter, '*' | '?' | '[' | ']' | '\\') {
            pattern.push('\\');
        }
        pattern.push(letter);
    }
    pattern
}

#[cfg(test)]
#[test]
fn a_value_that_expires_during_its_read_does_not_look_permanent() {
    let expiry = |ttl| {
        item_with_ttl(Bytes::new(), String::new(), ttl, Wall(100)).map(|item| item.expires_at)
    };
    assert_eq!(
        [5, 0, -1, -2].map(expiry),
        [Some(Some(Wall(105))), Some(Some(Wall(100))), Some(None), None]
    );
}
