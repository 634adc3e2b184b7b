//! Semantic locks: keys that a saga has marked as pending, and what a request does when it meets one.
//!
//! The marks are in the embedded key space, whatever the kind of their store. The commit that ends their saga deletes them.

use super::cached::components_of;
use crate::{
    codes,
    tables::{MARKS, Mark, Tail},
};
use bytes::Bytes;
use outrigger_kernel::{AppName, Deadline, non_default_namespace, within};
use outrigger_keyspace::{Direction, KeyRange, Level, Record, Space, StoreFault, limits};
use outrigger_resources::spellings::url;
use outrigger_server::{
    Host,
    errors::{Fault, malformed},
    names, storage_name,
};
use outrigger_work::until_done;
use std::{
    collections::BTreeMap,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio_util::sync::CancellationToken;

/// How long a request that goes on in any case waits to learn of marks.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// How a request has got past the marks of its keys.
#[derive(Default)]
pub(super) struct Passage {
    /// The marks that must still be absent at its commit.
    pub(super) absent_marks: Vec<Bytes>,
    pub(super) has_waited: bool,
}

/// The marks, as the runtime of one app sees them.
pub(crate) struct Marks {
    pub(crate) space: Space,
    /// Whether there has been one since the start. Until then a request that makes no choice reads none.
    are_used: Arc<AtomicBool>,
    pub(crate) closed: CancellationToken,
}

impl Drop for Marks {
    fn drop(&mut self) {
        self.closed.cancel();
    }
}

impl Marks {
    pub(crate) fn open(space: &Space) -> Self {
        let marks =
            Self { space: space.clone(), are_used: Arc::default(), closed: Default::default() };
        let own = space.clone();
        let are_used = Arc::clone(&marks.are_used);
        let watching = async move {
            let all = MARKS.range(&());
            let mut changes = own.watch(all.clone());
            let any = || async {
                let snapshot = own.snapshot(Level::Linearizable).await?;
                Ok::<_, StoreFault>(snapshot.scan(&all, 1, Direction::Forward).await?.entries.len())
            };
            while until_done(&**own.world(), "pending keys", any).await == 0 {
                changes.changed().await;
            }
            are_used.store(true, Ordering::Relaxed);
        };

        let watching = marks.closed.clone().run_until_cancelled_owned(watching);
        drop(space.world().spawn("pending keys", Box::pin(async { watching.await.unwrap_or(()) })));
        marks
    }

    async fn read(&self, keys: &[Bytes]) -> Result<Vec<Option<Mark>>, StoreFault> {
        let values = self.space.snapshot(Level::Linearizable).await?.get_many(keys).await?;
        let marks = values
            .into_iter()
            .map(|stored| stored.map(|value| MARKS.decode(value.bytes)).transpose());
        Ok(marks.collect::<Result<_, _>>()?)
    }
}

/// The stored keys and the value with which the instance `saga` marks `keys` of `app` in the state store `store`. The app may be
/// named with its namespace, as in a call.
///
/// # Errors
/// If the app of `host` has no such store, or a key is illegal.
pub fn marks(
    host: &Host,
    (store, app): (&str, &str),
    keys: &[String],
    saga: &str,
) -> Result<(Vec<Bytes>, Bytes), Fault> {
    let (found, _) = components_of(&host.components.load(), store)?;
    let store = &*found.name;
    let target = AppName::from_address(app, &host.namespace);
    if host.directory.is_across_border(&host.namespace, target) {
        return Err(malformed(&format!(
            "the keys of {app} cannot be locked across the border of an isolated namespace"
        )));
    }
    let app = target.id();

    // A key prefix tells the namespace `default` from none.
    let namespace = if target.is_in(&host.namespace) {
        &host.namespace
    } else {
        non_default_namespace(target.namespace()).unwrap_or_default()
    };
    let stored = keys.iter().map(|key| {
        let physical = found.prefix.physical(app, namespace, store, key);
        let physical = physical.map_err(|why| malformed(&format!("the key {key:?}: {why}")))?;
        mark_key(namespace, store, &physical).ok_or_else(|| malformed("a key is too long"))
    });
    let mark = Mark { app_id: host.app_id.to_string(), saga: saga.to_owned() };
    Ok((stored.collect::<Result<_, _>>()?, mark.encode_record()))
}

/// Who has made a mark with this stored value, for messages.
#[must_use]
pub fn marked_by(value: Bytes) -> String {
    let Mark { app_id, saga } = MARKS.decode(value).unwrap_or_default();
    format!("the saga {saga} of {app_id}")
}

/// `None` for a key that is too long to be marked.
fn mark_key(namespace: &str, store: &str, physical: &str) -> Option<Bytes> {
    let key = MARKS.key(&(storage_name(namespace, store), Tail(physical.to_owned())));
    (key.len() <= limits::KEY_BYTES_MAX).then_some(key)
}

/// What one request does about marks, and what it has seen of them.
#[derive(Default)]
pub(super) struct Pending {
    choice: OnceLock<String>,
    own_saga: OnceLock<String>,
    /// The saga for which a key of the request is pending.
    pub(super) seen: OnceLock<String>,
}

impl Pending {
    /// Takes the choice from the metadata of the request or of one of its items. The first one counts for all.
    pub(super) fn choose(&self, metadata: &BTreeMap<String, String>) {
        for (name, value) in metadata.iter().filter(|(_, value)| !value.is_empty()) {
            if name.eq_ignore_ascii_case(names::ON_PENDING) {
                self.choice.get_or_init(|| value.trim().to_ascii_lowercase());
            } else if name.eq_ignore_ascii_case(names::OWN_SAGA) {
                self.own_saga.get_or_init(|| value.clone());
            }
        }
    }

    /// Whether the request has to look for marks.
    pub(super) fn matters(&self, marks: Option<&Marks>) -> bool {
        let are_used = |marks: &Marks| marks.are_used.load(Ordering::Relaxed);
        self.choice.get().is_some() || marks.is_some_and(are_used)
    }

    /// Whether it does not go on while a key is pending.
    pub(super) fn yields(&self) -> bool {
        self.choice.get().is_some_and(|choice| choice != "proceed")
    }

    pub(super) fn waits(&self) -> bool {
        self.choice.get().is_some_and(|choice| choice == "wait")
    }

    /// Fails, waits or goes on, as the request has chosen. `space` is where the store commits, if it is an embedded one.
    pub(super) async fn pass(
        &self,
        host: &Host,
        marks: Option<&Marks>,
        (store, space): (&str, Option<&Space>),
        physical: &[&str],
        deadline: Deadline,
    ) -> Result<Passage, Fault> {
        if let Some(other) = self.choice.get()
            && !["fail", "wait", "proceed"].contains(&other.as_str())
        {
            return Err(malformed(&format!("onPending is fail, wait or proceed, not {other:?}")));
        }
        let Some(marks) = marks else { return Ok(Passage::default()) };
        let keys: Vec<_> =
            physical.iter().filter_map(|key| mark_key(&host.namespace, store, key)).collect();

        // It is named by its id, or as in the header of a step.
        let is_foreign = |Mark { app_id, saga }: &&Mark| {
            self.own_saga.get().is_none_or(|own| {
                own != saga
                    && [saga, &url::segment(saga)].iter().all(|id| *own != format!("{app_id}/{id}"))
            })
        };
        if !self.yields() {
            let found = marks.space.unless_unavailable(LOOKUP_TIMEOUT, marks.read(&keys)).await;
            let found = found.ok().and_then(Result::ok).unwrap_or_default();
            found.iter().flatten().find(is_foreign).map(|mark| self.seen.set(mark.saga.clone()));
            return Ok(Passage::default());
        }

        let world = &*host.world;
        let mut watch = None;
        loop {
            let found = within(world, deadline, marks.read(&keys)).await;
            let found = found.unwrap_or(Err(StoreFault::Elapsed)).map_err(|fault| {
                let message = format!("could not tell whether a key is pending: {fault}");
                Fault::new(&codes::STATE_GET, message)
            })?;
            let mut marked = keys.iter().zip(&found);
            let Some((key, mark)) =
                marked.find_map(|(key, mark)| Some((key, mark.as_ref().filter(is_foreign)?)))
            else {
                let is_atomic =
                    space.is_some_and(|space| Arc::ptr_eq(space.engine(), marks.space.engine()));
                let mut passage = Passage { absent_marks: Vec::new(), has_waited: watch.is_some() };
                if is_atomic {
                    let free = keys.into_iter().zip(found).filter(|(_, mark)| mark.is_none());
                    passage.absent_marks = free.map(|(key, _)| key).collect();
                }
                return Ok(passage);
            };

            let is_over = match &mut watch {
                _ if !self.waits() => true,
                Some((watched, changes)) if watched == key => {
                    let changed = outrigger_keyspace::Watch::changed(changes);
                    within(world, deadline, changed).await.is_err()
                }
                _ => {
                    watch = Some((key.clone(), marks.space.watch(KeyRange::prefix(key.clone()))));
                    false
                }
            };
            if is_over {
                let message =
                    format!("a key is pending for the saga {} of {}", mark.saga, mark.app_id);
                let header = http::HeaderValue::from_bytes(mark.saga.as_bytes()).ok();
                let header =
                    header.map(|value| (http::HeaderName::from_static(names::PENDING), value));
                return Err(Fault::new(&codes::STATE_PENDING, message)
                    .headers(header.into_iter().collect()));
            }
        }
    }
}
