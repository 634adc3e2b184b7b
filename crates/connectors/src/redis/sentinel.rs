//! Finds the primary by asking sentinels, and follows their announcements of a new one.
//!
//! In a planned failover the old primary goes on acknowledging writes for about ten seconds, and then discards them. So a
//! client must not wait for its connection to break.

use super::target::{Address, RedisTarget, with_resp2};
use futures_util::{StreamExt, future::join};
use outrigger_kernel::{BoxFuture, Deadline, TaskHandle, World, within};
use redis::{ErrorKind, RedisError, RedisResult, aio::MultiplexedConnection, cmd};
use std::{
    collections::HashMap,
    io,
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::sync::{Mutex, watch};

/// A sentinel names the new primary from the first of these events, a second or more before the other.
const EVENTS: [&str; 2] = ["+promoted-slave", "+switch-master"];
/// How often a sentinel is asked without an event, which may have been missed or not permitted.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How often a sentinel is asked for the others.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(10);
/// The most sentinels that are discovered.
const DISCOVERED_MAX: usize = 16;
/// The least time that one sentinel of several has for its answer.
const ANSWER_WITHIN_MIN: Duration = Duration::from_secs(1);

/// The sentinels of one primary. They are followed from the first question until this is dropped.
pub(super) struct Sentinels {
    inner: Arc<SentinelsInner>,
    following: OnceLock<TaskHandle>,
}

struct SentinelsInner {
    target: RedisTarget,
    master: String,
    world: Arc<dyn World>,
    /// The listed sentinels and the discovered ones.
    addresses: watch::Sender<Vec<Address>>,
    /// The sentinel that answered last. Locked while one is asked, so that answers stay in order.
    current: Mutex<Sentinel>,
    primary: watch::Sender<Option<Address>>,
}

#[derive(Clone)]
struct Sentinel {
    address: Address,
    connection: Option<MultiplexedConnection>,
}

impl Sentinels {
    pub(super) fn new(target: &RedisTarget, master: &str, world: &Arc<dyn World>) -> Self {
        let inner = SentinelsInner {
            target: target.clone(),
            master: master.to_owned(),
            world: Arc::clone(world),
            addresses: watch::Sender::new(target.addresses.clone()),
            current: Mutex::new(Sentinel {
                address: target.addresses.first().cloned().unwrap_or_default(),
                connection: None,
            }),
            primary: watch::Sender::new(None),
        };
        Self { inner: Arc::new(inner), following: OnceLock::new() }
    }

    /// Asks for the address of the primary.
    pub(super) async fn primary(&self) -> RedisResult<Address> {
        let address = self.inner.ask().await?;
        self.following.get_or_init(|| {
            let inner = Arc::clone(&self.inner);
            let both =
                async move { join(Box::pin(inner.follow()), Box::pin(inner.discover())).await.0 };
            self.inner.world.spawn("Redis Sentinel", Box::pin(both))
        });
        Ok(address)
    }

    /// Turns to the next sentinel, since the primary that this one names does not work. It may be cut off from the others.
    pub(super) fn turn_to_next(&self) {
        if let Ok(mut current) = self.inner.current.try_lock() {
            *current = Sentinel { address: self.inner.after(&current.address), connection: None };
        }
    }

    /// Whether `address` is the primary, as last heard.
    pub(super) fn names(&self, address: Option<&Address>) -> bool {
        self.inner.primary.borrow().as_ref() == address
    }

    /// Ends when another server becomes the primary.
    pub(super) fn switched(&self) -> BoxFuture<'static, ()> {
        let mut primary = self.inner.primary.subscribe();
        Box::pin(async move { drop(primary.changed().await) })
    }
}

impl Drop for Sentinels {
    fn drop(&mut self) {
        self.following.take().into_iter().for_each(TaskHandle::abort);
    }
}

impl SentinelsInner {
    /// Asks one sentinel after the other, beginning with the one that answered last.
    async fn ask(&self) -> RedisResult<Address> {
        let Sentinel { address: at, connection } = &mut *self.current.lock().await;
        let count = self.addresses.borrow().len();
        let mut failure = RedisError::from((ErrorKind::EmptySentinelList, "no sentinel"));

        // A kept connection may be broken although its sentinel is well.
        for _ in 0..count + usize::from(connection.is_some()) {
            let kept = connection.take();
            let from = at.clone();
            if kept.is_none() {
                *at = self.after(&from);
            }

            match self.in_time(self.ask_one(&from, kept)).await {
                Ok((address, used)) => {
                    *at = from;
                    *connection = Some(used);
                    self.note(&address);
                    return Ok(address);
                }
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    /// The sentinel that is asked after the one at `address`.
    fn after(&self, address: &Address) -> Address {
        let addresses = self.addresses.borrow();
        let next = addresses.iter().filter(|candidate| *candidate > address).min();
        next.or(addresses.iter().min()).unwrap_or(address).clone()
    }

    /// Keeps the list of sentinels current. One is added only if it answers, since those behind a NAT announce addresses that do
    /// not work here.
    async fn discover(&self) {
        loop {
            let Sentinel { address: at, connection } = self.current.lock().await.clone();
            let mut ask = cmd("SENTINEL");
            ask.arg("SENTINELS").arg(&self.master);
            if let Some(mut connection) = connection
                && let Ok(mut others) = self
                    .in_time(ask.query_async::<Vec<HashMap<String, String>>>(&mut connection))
                    .await
            {
                // Those that are down come last: the one that is asked may be cut off from them.
                others.sort_by_key(|entry| {
                    entry.get("flags").is_some_and(|flags| flags.contains("down"))
                });

                let others: Vec<Address> =
                    others.iter().filter_map(announced_address).take(DISCOVERED_MAX).collect();
                let mut addresses = self.target.addresses.clone();
                for other in others.into_iter().chain([at]) {
                    let was_known = self.addresses.borrow().contains(&other);
                    if !addresses.contains(&other)
                        && (was_known || self.in_time(self.ask_one(&other, None)).await.is_ok())
                    {
                        addresses.push(other);
                    }
                }
                self.addresses.send_replace(addresses);
            }
            self.world.sleep(DISCOVERY_INTERVAL).await;
        }
    }

    async fn ask_one(
        &self,
        at: &Address,
        kept: Option<MultiplexedConnection>,
    ) -> RedisResult<(Address, MultiplexedConnection)> {
        let mut connection = match kept {
            Some(connection) => connection,
            None => {
                let config = redis::AsyncConnectionConfig::new();
                let config = config.set_connection_timeout(None).set_response_timeout(None);
                let client = with_resp2(&self.target.sentinel(at)?)?;
                client.get_multiplexed_async_connection_with_config(&config).await?
            }
        };
        let mut ask = cmd("SENTINEL");
        ask.arg("GET-MASTER-ADDR-BY-NAME").arg(&self.master);

        let address: Option<Address> = ask.query_async(&mut connection).await?;
        let unknown = (ErrorKind::MasterNameNotFoundBySentinel, "no such primary");
        Ok((address.ok_or(unknown)?, connection))
    }

    fn note(&self, address: &Address) {
        self.primary.send_if_modified(|current| {
            let is_switch = current.replace(address.clone()).is_some_and(|old| old != *address);
            if is_switch {
                let (host, port) = address;
                let origin = &self.target.origin;
                tracing::info!("the primary of Redis is at {host}:{port} {origin}");
            }
            is_switch
        });
    }

    /// Asks at every event, and every [`POLL_INTERVAL`]. While no sentinel answers, the last known primary stays in use.
    async fn follow(&self) {
        loop {
            let at = self.current.lock().await.address.clone();
            let subscribing = async {
                let mut events =
                    with_resp2(&self.target.sentinel(&at)?)?.get_async_pubsub().await?;
                events.subscribe(&EVENTS[..]).await?;
                Ok(events.into_on_message())
            };

            let mut events = self.in_time(subscribing).await.ok();
            while self.ask().await.is_ok()
                && self.current.lock().await.address == at
                && let Some(events) = &mut events
            {
                let due = Deadline::after(&*self.world, POLL_INTERVAL);
                if matches!(within(&*self.world, due, events.next()).await, Ok(None)) {
                    break;
                }
            }
            self.world.sleep(POLL_INTERVAL).await;
        }
    }

    /// Limits `work` to one sentinel's share of the connect timeout.
    async fn in_time<T>(&self, work: impl Future<Output = RedisResult<T>>) -> RedisResult<T> {
        let count = u32::try_from(self.addresses.borrow().len()).unwrap_or(u32::MAX);
        let share = (self.target.connect_timeout / count).max(ANSWER_WITHIN_MIN);
        let outcome = within(&*self.world, Deadline::after(&*self.world, share), work).await;
        outcome.unwrap_or_else(|_| Err(io::Error::from(io::ErrorKind::TimedOut).into()))
    }
}

/// The address in an entry of `SENTINEL SENTINELS`.
fn announced_address(entry: &HashMap<String, String>) -> Option<Address> {
    Some((entry.get("ip")?.clone(), entry.get("port")?.parse().ok()?))
}
