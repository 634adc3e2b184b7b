//! Topics as Redis streams: `pubsub.redis`.
//!
//! A topic is a stream of its name, each message an entry with the fields `data` and, where there is metadata, `metadata`
//! (JSON), as Dapr writes them. `expires` (milliseconds since 1970) is an addition that Dapr ignores. A group of
//! subscribers is a consumer group of the stream, and begins at its first entry.
//!
//! An unacknowledged entry stays pending with its consumer. Others claim it once it has been idle for `processingTimeout`;
//! they check every `redeliverInterval`. A consumer that runs keeps its entries from becoming idle, so only those of a
//! departed one are claimed, and that cannot be turned off.

use super::{Connection, RedisClient, RedisFault, trimming};
use crate::{
    ConnectorContext,
    sharing::{Membership, Source},
};
use base64::{Engine, engine::general_purpose::STANDARD};
use outrigger_events::{
    ConnectorError, ExternalBroker, NewMessage, PublishError, Reader, Receipt, Received,
    SubscribeError, dead_letter::ORIGINAL,
};
use outrigger_kernel::{BoxFuture, Deadline, Mono, Wall, World, whole_millis, within};
use outrigger_keyspace::StoreFault;
use outrigger_resources::{Issue, Settings, spellings};
use redis::{Arg, Cmd, FromRedisValue, Pipeline, RedisResult, Script, Value, cmd};
use std::{borrow::Cow, collections::BTreeMap, sync::Arc, time::Duration};
use tokio::sync::Mutex;

/// The fields of an entry that are written here.
const OWN_FIELDS: [&str; 3] = ["data", "metadata", "expires"];
/// How long one command waits for messages.
const BLOCK: Duration = Duration::from_secs(5);
/// How long a leaving consumer waits for a reply on its own connection, where a read may block.
const LEAVE_WAIT: Duration = Duration::from_millis(100);
/// Maximum number of entry ids in one command.
const BATCH_MAX: usize = 1_000;
/// The id before the first entry.
const START: &str = "0-0";
/// In place of an id: the entries that no consumer of the group has got yet.
const NEW_ENTRIES: &str = ">";
/// The in-flight limit of a component that names none.
const CONCURRENCY: u32 = 10;
/// Upper bound of all durations.
const TIME_MAX: Duration = Duration::from_secs(365 * 24 * 3_600);

/// Deletes a consumer. Its pending entries move to the consumer that all Dapr runtimes share, with an idle time that lets
/// others claim them at once. A consumer with too many pending entries stays.
const REMOVE_CONSUMER: &str = r"
    local topic, group, consumer, idle = KEYS[1], ARGV[1], ARGV[2], ARGV[3]
    for _ = 1, 100 do
        local ids = {}
        for _, entry in ipairs(redis.call('XPENDING', topic, group, '-', '+', 1000, consumer)) do
            ids[#ids + 1] = entry[1]
        end
        if #ids == 0 then return redis.call('XGROUP', 'DELCONSUMER', topic, group, consumer) end
        local claim = {'XCLAIM', topic, group, group, 0}
        for _, id in ipairs(ids) do claim[#claim + 1] = id end
        for _, word in ipairs({'IDLE', idle, 'JUSTID'}) do claim[#claim + 1] = word end
        redis.call(unpack(claim))
    end";

/// Runs commands, each of which follows its number of words. Unlike a transaction, a script is redirected while its slot
/// migrates.
const RUN_EACH: &str = r"
    local at = 1
    while at <= #ARGV do
        local last = at + tonumber(ARGV[at])
        redis.call(unpack(ARGV, at + 1, last))
        at = last + 1
    end";

/// Entries are kept at least this often, since another instance may have a shorter `processingTimeout`.
const HEARTBEAT_INTERVAL_MAX: Duration = Duration::from_secs(3);

/// A broker whose topics are Redis streams.
pub(crate) struct Streams {
    client: RedisClient,
    context: ConnectorContext,
    options: StreamOptions,
}

/// The component's stream settings.
#[derive(Clone, Debug)]
struct StreamOptions {
    /// Idle time after which entries are claimed.
    claim_after: Duration,
    /// The interval of that check.
    claim_interval: Duration,
    /// Maximum number of entries read at once.
    queue_depth: usize,
    concurrency: Option<u32>,
    /// Approximate maximum length of a stream.
    max_len: Option<i64>,
    /// How long a stream keeps its entries.
    stream_ttl: Option<Duration>,
}

impl Streams {
    pub(crate) fn open(settings: &Settings<'_>, context: &ConnectorContext) -> Result<Self, Issue> {
        let time = |name, default| match settings.text(name) {
            None => Ok(default),
            Some(text) => match spellings::duration_or(text, Duration::from_millis(1)) {
                Ok(Duration::ZERO) => Ok(default),
                Ok(time) if time <= TIME_MAX => Ok(time),
                _ => Err(settings.malformed(name, "a time, such as 60s")),
            },
        };

        let claim_interval = time("redeliverInterval", Duration::from_secs(15))?;
        let claim_after = time("processingTimeout", Duration::from_secs(60))?;
        let depth = match settings.integer("queueDepth", 0..=100_000)? {
            None | Some(0) => 100,
            Some(depth) => depth,
        };
        let concurrency = settings.integer("concurrency", 1..=10_000)?;
        let max_len = settings.integer("maxLenApprox", 0..=i64::MAX)?;
        let stream_ttl = time("streamTTL", Duration::ZERO)?;

        // Either limit is off when it is zero.
        let options = StreamOptions {
            claim_after,
            claim_interval,
            queue_depth: usize::try_from(depth).unwrap_or(usize::MAX),
            concurrency: concurrency.and_then(|count| u32::try_from(count).ok()),
            max_len: max_len.filter(|length| *length > 0),
            stream_ttl: (!stream_ttl.is_zero()).then_some(stream_ttl),
        };
        if options.max_len.is_some() && options.stream_ttl.is_some() {
            let wanted =
                "to be left out where maxLenApprox is set: only one of them can trim a stream";
            return Err(settings.malformed("streamTTL", wanted));
        }

        let client = RedisClient::open(settings, context)?.for_writes();
        Ok(Self { client, context: context.clone(), options })
    }

    fn append(&self, topic: &str, message: &NewMessage) -> Cmd {
        let mut add = cmd("XADD");
        add.arg(topic);
        if let Some(length) = self.options.max_len {
            add.arg("MAXLEN").arg("~").arg(length);
        } else if let Some(ttl) = self.options.stream_ttl {
            let ttl = whole_millis(ttl);
            add.arg("MINID").arg("~").arg(self.context.world.wall().0.saturating_sub(ttl));
        }
        add.arg("*").arg("data").arg(&message.data[..]);

        // A dead letter or a redrive gets back the fields that its producer had added to the entry.
        let mut metadata = Cow::Borrowed(&message.metadata);
        if let Some(fields) = message.metadata.get(ORIGINAL) {
            metadata.to_mut().remove(ORIGINAL);
            add.arg(decode_fields(fields));
        }
        if !metadata.is_empty()
            && let Ok(metadata) = serde_json::to_string(&metadata)
        {
            add.arg("metadata").arg(metadata);
        }

        if let Some(expires) = message.expires_at {
            add.arg("expires").arg(expires.0);
        }
        add
    }
}

impl ExternalBroker for Streams {
    fn publish<'a>(
        &'a self,
        topic: &'a str,
        messages: Vec<NewMessage>,
        _: Deadline,
    ) -> BoxFuture<'a, Result<(), PublishError>> {
        Box::pin(async move {
            let published: Result<Value, RedisFault> = if let [message] = &messages[..] {
                self.client.write(&self.append(topic, message)).await
            } else if self.client.is_cluster() {
                let mut batch = cmd("EVAL");
                batch.arg(RUN_EACH).arg(1).arg(topic);
                for add in messages.iter().map(|message| self.append(topic, message)) {
                    batch.arg(add.args_iter().len());
                    for word in add.args_iter() {
                        if let Arg::Simple(word) = word {
                            batch.arg(word);
                        }
                    }
                }
                self.client.write(&batch).await
            } else {
                let mut batch = Pipeline::with_capacity(messages.len());
                batch.atomic();
                for message in &messages {
                    batch.add_command(self.append(topic, message));
                }
                self.client.write_all(&batch).await
            };
            published.map(drop).map_err(|fault| StoreFault::from(fault).into())
        })
    }

    fn read<'a>(
        &'a self,
        topic: &'a str,
        group: &'a str,
        member: &'a str,
    ) -> BoxFuture<'a, Result<Arc<dyn Reader>, SubscribeError>> {
        Box::pin(async move {
            let refused = |fault: RedisFault| SubscribeError::External(fault.to_string());
            let mut create = cmd("XGROUP");
            create.arg("CREATE").arg(topic).arg(group).arg("0").arg("MKSTREAM");
            if let Err(fault) = self.client.write::<Value>(&create).await {
                // A full server, or one that does not permit this, refuses it before it looks for the group.
                let mut probe = cmd("XPENDING");
                probe.arg(topic).arg(group);
                let exists = match fault.code() {
                    Some("OOM" | "NOPERM") => self.client.read::<Value>(&probe).await.is_ok(),
                    code => code == Some("BUSYGROUP"),
                };
                if !exists {
                    return Err(refused(fault));
                }
            }

            // Before connecting, so that a change of the primary meanwhile is not missed.
            let switched = self.client.switched();
            let connection = self.client.dedicated(BLOCK).await.map_err(refused)?;
            // Claim the entries of departed members immediately.
            let progress = ReadProgress {
                pending_cursor: Some(Receipt::default()),
                claim_at: Mono(0),
                gap_check_at: Mono(0),
            };
            let state = ReadState { connection, switched, progress };

            let system = format!("{}/{}", self.client.place(), self.client.database());
            let source = Source { system, topic: topic.to_owned(), group: group.to_owned() };
            Ok(Arc::new(StreamReader {
                _membership: Membership::join(&self.context, source, group),
                client: self.client.clone(),
                world: Arc::clone(&self.context.world),
                options: self.options.clone(),
                topic: topic.to_owned(),
                group: group.to_owned(),
                name: member.to_owned(),
                state: Mutex::new(Some(state)),
                just_settled: parking_lot::Mutex::default(),
            }) as Arc<dyn Reader>)
        })
    }

    fn in_flight(&self, general: Option<u32>) -> Option<u32> {
        match (self.options.concurrency, general) {
            (Some(own), Some(general)) => Some(own.min(general)),
            (Some(limit), None) | (None, Some(limit)) => Some(limit),
            (None, None) => self.default_in_flight(),
        }
    }

    fn default_in_flight(&self) -> Option<u32> {
        self.options.concurrency.is_none().then_some(CONCURRENCY)
    }

    fn is_ordered(&self) -> bool {
        self.options.concurrency == Some(1)
    }

    fn forget<'a>(
        &'a self,
        topic: &'a str,
        group: &'a str,
    ) -> BoxFuture<'a, Result<(), ConnectorError>> {
        Box::pin(async move {
            let mut destroy = cmd("XGROUP");
            destroy.arg("DESTROY").arg(topic).arg(group);
            let reply = self.client.write::<Value>(&destroy).await;
            reply.map(drop).map_err(ConnectorError::new)
        })
    }
}

/// One consumer of a group.
struct StreamReader {
    client: RedisClient,
    world: Arc<dyn World>,
    options: StreamOptions,
    topic: String,
    group: String,
    name: String,
    /// `None` once the consumer has left its group, or its server is no longer the primary.
    state: Mutex<Option<ReadState>>,
    /// The entries that were acknowledged since the latest read began.
    just_settled: parking_lot::Mutex<Vec<Receipt>>,
    _membership: Arc<Membership>,
}

#[derive(Debug, thiserror::Error)]
#[error("another server has become the primary")]
struct PrimaryChanged;

/// What only one read at a time may use.
struct ReadState {
    /// The connection for blocking commands.
    connection: Connection,
    /// Ends when the connection's server is no longer the primary.
    switched: BoxFuture<'static, ()>,
    progress: ReadProgress,
}

/// What a consumer has to do before it reads new entries.
struct ReadProgress {
    /// Cursor in the consumer's own pending entries, which are read again after a reconnect.
    pending_cursor: Option<Receipt>,
    /// When to claim idle entries next.
    claim_at: Mono,
    /// When to look for trimmed entries next.
    gap_check_at: Mono,
}

impl StreamReader {
    async fn query<T: FromRedisValue>(
        &self,
        connection: &mut Connection,
        command: &Cmd,
    ) -> Result<T, RedisFault> {
        let reply: RedisResult<T> = command.query_async(connection).await;
        reply.map_err(|error| self.client.explain(&error))
    }

    /// Reads after `from`: the consumer's own entries after an id, or [`NEW_ENTRIES`].
    async fn read(
        &self,
        connection: &mut Connection,
        from: &str,
        max: usize,
    ) -> Result<Entries, RedisFault> {
        let mut read = cmd("XREADGROUP");
        read.arg("GROUP").arg(&self.group).arg(&self.name).arg("COUNT").arg(max);
        if from == NEW_ENTRIES {
            read.arg("BLOCK").arg(BLOCK.as_millis().to_string());
        }
        read.arg("STREAMS").arg(&self.topic).arg(from);

        let entries = match self.query(connection, &read).await? {
            Value::Map(streams) => streams.into_iter().next().map(|(_, entries)| entries),
            // RESP2 replies with an array.
            Value::Array(streams) => match streams.into_iter().next() {
                Some(Value::Array(pair)) => pair.into_iter().nth(1),
                _ => None,
            },
            _ => None,
        };
        Ok(Entries::of(entries))
    }

    /// Claims idle entries of other consumers; returns none once the scan is complete.
    async fn claim(
        &self,
        connection: &mut Connection,
        after: Duration,
        max: usize,
    ) -> Result<Vec<Received>, RedisFault> {
        let mut from = START.to_owned();
        loop {
            let mut claim = cmd("XAUTOCLAIM");
            claim.arg(&self.topic).arg(&self.group).arg(&self.name);
            claim.arg(after.as_millis().to_string()).arg(from).arg("COUNT").arg(max);

            // The reply has the next cursor, the entries, and on newer servers the ids of deleted entries.
            let reply: RedisResult<Vec<Value>> = claim.query_async(connection).await;
            let reply = match reply {
                Ok(reply) => reply,
                // Redis 6.0, which Azure Cache for Redis runs, lacks the command. An ACL that was written for Dapr may deny it.
                Err(error) if error.code().is_some() => {
                    return self.claim_listed(connection, after, max).await;
                }
                Err(error) => return Err(self.client.explain(&error)),
            };

            let mut reply = reply.into_iter();
            let next = reply.next().and_then(|next| String::from_redis_value(next).ok());
            let mut claimed = Entries::of(reply.next()).messages;

            // A claim also takes this consumer's own idle entries. The subscription recognises those only until they are
            // acknowledged, which happens on another connection and can overtake this reply.
            claimed.retain(|entry| !self.just_settled.lock().contains(&entry.receipt));
            if let Some(Value::Array(deleted)) = reply.next() {
                self.warn_of_trimmed(deleted.len());
            }

            from = next.unwrap_or_else(|| START.to_owned());
            if !claimed.is_empty() || from == START {
                return Ok(claimed);
            }
        }
    }

    /// The same with the commands of Redis 5.0.
    async fn claim_listed(
        &self,
        connection: &mut Connection,
        after: Duration,
        max: usize,
    ) -> Result<Vec<Received>, RedisFault> {
        let mut from = Receipt::default();
        loop {
            let mut list = cmd("XPENDING");
            list.arg(&self.topic).arg(&self.group).arg(id(from)).arg("+").arg(BATCH_MAX);
            // Each has its id, its consumer, its idle time in milliseconds, and the count of its deliveries.
            let pending: Vec<(String, Value, u64, u64)> = self.query(connection, &list).await?;
            let mut overdue = Vec::new();
            for (id, _, idle_ms, _) in &pending {
                if Duration::from_millis(*idle_ms) >= after {
                    overdue.push(id.clone());
                }
            }

            for ids in overdue.chunks(max.max(1)) {
                let mut claim = cmd("XCLAIM");
                claim.arg(&self.topic).arg(&self.group).arg(&self.name);
                claim.arg(after.as_millis().to_string()).arg(ids);
                let mut claimed = Entries::of(Some(self.query(connection, &claim).await?)).messages;
                claimed.retain(|entry| !self.just_settled.lock().contains(&entry.receipt));
                if !claimed.is_empty() {
                    return Ok(claimed);
                }
            }

            if pending.len() != BATCH_MAX {
                return Ok(Vec::new());
            }
            let Some(last) = pending.last().and_then(|(id, ..)| receipt_of(id)) else {
                return Ok(Vec::new());
            };
            from = Receipt { number: last.number.saturating_add(1), ..last };
        }
    }

    fn warn_of_trimmed(&self, count: usize) {
        if count > 0 {
            let topic = &self.topic;
            let group = &self.group;
            tracing::warn!(
                topic,
                group,
                count,
                "events were trimmed before they were acknowledged"
            );
        }
    }

    /// Warns if the next read skips entries, and returns the time until the next check.
    async fn check_for_gap(&self, connection: &mut Connection) -> Result<Duration, RedisFault> {
        let topic = &self.topic;
        let group = &self.group;
        match trimming::has_gap(topic, group).query_async::<bool>(connection).await {
            Ok(false) => return Ok(trimming::CHECK_INTERVAL),
            Ok(true) => tracing::warn!(
                topic,
                group,
                "events were trimmed before the group read them: raise maxLenApprox or streamTTL, or handle events faster"
            ),
            // A user who may not ask can still read.
            Err(error) if error.code().is_some() => {}
            Err(error) => return Err(self.client.explain(&error)),
        }
        Ok(trimming::WARNING_INTERVAL)
    }

    /// The next entries: the consumer's own pending ones, else those of departed members, else new ones.
    async fn receive(
        &self,
        connection: &mut Connection,
        progress: &mut ReadProgress,
        max: usize,
    ) -> Result<Vec<Received>, RedisFault> {
        let ReadProgress { pending_cursor, claim_at, gap_check_at } = progress;
        self.just_settled.lock().clear();

        while let Some(after) = pending_cursor {
            let Entries { messages, trimmed } = self.read(connection, &id(*after), max).await?;
            // An empty page leaves no cursor, which ends the loop.
            let last_message = messages.last().map(|last| last.receipt);
            *pending_cursor = last_message.max(trimmed.last().copied());

            // Trimmed entries cannot be delivered, and would stay pending.
            self.warn_of_trimmed(trimmed.len());
            self.acknowledge(trimmed).await?;
            if !messages.is_empty() {
                return Ok(messages);
            }
        }

        // The next claim is put off only when one finds nothing, so a backlog is taken over without pauses.
        if *claim_at <= self.world.mono() {
            let claimed = self.claim(connection, self.options.claim_after, max).await?;
            if !claimed.is_empty() {
                return Ok(claimed);
            }
            *claim_at = self.world.mono().plus(self.options.claim_interval);
        }

        if *gap_check_at <= self.world.mono() {
            let pause = self.check_for_gap(connection).await?;
            *gap_check_at = self.world.mono().plus(pause);
        }

        Ok(self.read(connection, NEW_ENTRIES, max).await?.messages)
    }

    async fn acknowledge(&self, receipts: Vec<Receipt>) -> Result<(), RedisFault> {
        let before_ids = |cmd: &mut Cmd| {
            cmd.arg("XACK").arg(&self.topic).arg(&self.group);
        };
        self.for_entries(&receipts, before_ids, |_| {}).await?;
        self.just_settled.lock().extend(receipts);
        Ok(())
    }

    /// Runs one command for each chunk of `receipts`. The two functions write the words before and after its ids.
    async fn for_entries(
        &self,
        receipts: &[Receipt],
        before_ids: impl Fn(&mut Cmd),
        after_ids: impl Fn(&mut Cmd),
    ) -> Result<(), RedisFault> {
        for chunk in receipts.chunks(BATCH_MAX) {
            let mut cmd = Cmd::new();
            before_ids(&mut cmd);
            cmd.arg(chunk.iter().map(|receipt| id(*receipt)).collect::<Vec<_>>());
            after_ids(&mut cmd);
            self.client.write::<Value>(&cmd).await?;
        }
        Ok(())
    }
}

impl Reader for StreamReader {
    fn next(&self, max: usize) -> BoxFuture<'_, Result<Vec<Received>, ConnectorError>> {
        Box::pin(async move {
            let max = max.min(self.options.queue_depth);
            let mut state = self.state.lock().await;
            let Some(ReadState { connection, switched, progress }) = &mut *state else {
                return std::future::pending().await;
            };

            tokio::select! {
                biased;
                () = switched => {
                    *state = None;
                    Err(ConnectorError::new(PrimaryChanged))
                }
                read = self.receive(connection, progress, max) => {
                    read.map_err(ConnectorError::new)
                }
            }
        })
    }

    fn settle(&self, receipts: Vec<Receipt>) -> BoxFuture<'_, Result<(), ConnectorError>> {
        Box::pin(async move { self.acknowledge(receipts).await.map_err(ConnectorError::new) })
    }

    fn keep(&self, receipts: Vec<Receipt>) -> BoxFuture<'_, Result<(), ConnectorError>> {
        Box::pin(async move {
            // Claiming its own entries resets their idle time. With `JUSTID`, that does not count as a delivery.
            let before_ids = |cmd: &mut Cmd| {
                cmd.arg("XCLAIM").arg(&self.topic).arg(&self.group).arg(&self.name).arg(0);
            };
            let after_ids = |cmd: &mut Cmd| {
                cmd.arg("JUSTID");
            };
            self.for_entries(&receipts, before_ids, after_ids).await.map_err(ConnectorError::new)
        })
    }

    fn lease(&self) -> Option<Duration> {
        Some((self.options.claim_after / 3).min(HEARTBEAT_INTERVAL_MAX))
    }

    fn give_back(&self, _: Vec<Receipt>) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let state = self.state.lock().await.take();
            let idle = self.options.claim_after.as_millis().to_string();
            let arguments = (&self.group, &self.name, idle);

            // The server may yet run a cancelled read, whose entries only a removal behind it on that connection gives back.
            if let Some(ReadState { mut connection, .. }) = state {
                let mut remove = cmd("EVAL");
                remove.arg(REMOVE_CONSUMER).arg(1).arg(&self.topic).arg(&arguments);
                let due = Deadline::after(&*self.world, LEAVE_WAIT);
                drop(
                    within(&*self.world, due, self.query::<Value>(&mut connection, &remove)).await,
                );
            }

            // That removal never runs if the read stays blocked.
            let source = Script::new(REMOVE_CONSUMER);
            let mut remove = source.key(&self.topic);
            remove.arg(&arguments);
            if let Err(error) = self.client.run::<Value>(&source, &remove).await {
                tracing::debug!(topic = self.topic, %error, "a consumer could not be removed from its group");
            }
        })
    }
}

/// An entry's id, as the server writes it. The receipt's `group` holds the time of the entry, in milliseconds.
fn id(receipt: Receipt) -> String {
    format!("{}-{}", receipt.group, receipt.number)
}

/// The entries of a reply.
#[derive(Default)]
struct Entries {
    messages: Vec<Received>,
    /// Pending entries that the stream no longer has.
    trimmed: Vec<Receipt>,
}

impl Entries {
    fn of(reply: Option<Value>) -> Self {
        let mut entries = Self::default();
        let Some(Value::Array(replies)) = reply else { return entries };
        for (receipt, fields) in replies.into_iter().filter_map(entry) {
            match fields {
                Value::Nil => entries.trimmed.push(receipt),
                fields => entries.messages.extend(received(receipt, fields)),
            }
        }
        entries
    }
}

/// The id and the fields of an entry.
fn entry(entry: Value) -> Option<(Receipt, Value)> {
    let (id, fields) = <(String, Value)>::from_redis_value(entry).ok()?;
    Some((receipt_of(&id)?, fields))
}

fn receipt_of(id: &str) -> Option<Receipt> {
    let (ms, number) = id.split_once('-')?;
    Some(Receipt { group: ms.parse().ok()?, number: number.parse().ok()? })
}

/// The fields that other producers have added to an entry, for its dead letter and its redrive: JSON, with values in Base64.
fn encode_fields(fields: &BTreeMap<String, Vec<u8>>) -> Option<String> {
    if fields.is_empty() {
        return None;
    }
    let encoded: BTreeMap<_, _> =
        fields.iter().map(|(name, value)| (name, STANDARD.encode(value))).collect();
    serde_json::to_string(&encoded).ok()
}

fn decode_fields(json: &str) -> Vec<(String, Vec<u8>)> {
    let fields: BTreeMap<String, String> = serde_json::from_str(json).unwrap_or_default();
    let foreign = fields.into_iter().filter(|(name, _)| !OWN_FIELDS.contains(&&**name));
    foreign.filter_map(|(name, value)| Some((name, STANDARD.decode(value).ok()?))).collect()
}

fn received(receipt: Receipt, fields: Value) -> Option<Received> {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let fields = BTreeMap::<Vec<u8>, Vec<u8>>::from_redis_value(fields).ok()?;
    let mut fields: BTreeMap<_, _> =
        fields.into_iter().map(|(name, value)| (text(&name), value)).collect();

    let (data, damage) = match fields.remove("data") {
        Some(data) => (data, None),
        // The dead letter shows what the entry has instead.
        None => {
            let as_text: BTreeMap<_, _> =
                fields.iter().map(|(name, value)| (name, text(value))).collect();
            (serde_json::to_vec(&as_text).ok()?, Some("the entry has no field `data`".to_owned()))
        }
    };

    // Another producer may use these names for something else, so a value that cannot be read is left out.
    let metadata = fields.get("metadata").and_then(|json| serde_json::from_slice(json).ok());
    let expires = fields.get("expires").and_then(|at| std::str::from_utf8(at).ok()?.parse().ok());

    fields.retain(|name, _| !OWN_FIELDS.contains(&&**name));
    Some(Received {
        receipt,
        original: encode_fields(&fields),
        id: id(receipt),
        data: data.into(),
        damage,
        metadata: metadata.unwrap_or_default(),
        published_at: Some(Wall(receipt.group)),
        expires_at: expires.map(Wall),
        ..Received::default()
    })
}

#[cfg(test)]
#[test]
fn the_fields_of_other_producers_are_kept_for_a_dead_letter() {
    let fields: [&[u8]; 4] = [b"data", b"{}", b"tenant", b"\xc8"];
    let fields = Value::Array(fields.map(|value| Value::BulkString(value.to_vec())).to_vec());
    let original = received(Receipt { group: 1, number: 0 }, fields).unwrap().original.unwrap();
    assert_eq!(decode_fields(&original), [("tenant".to_owned(), vec![0xc8])]);
}
