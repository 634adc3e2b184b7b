//! `outrigger state copy FROM TO`: all entries of one store into another, while runtimes use both.
//!
//! Only differing entries are written, so an interrupted copy can be resumed, and a second copy transfers later
//! changes. Each write is conditional on the etag read from the target: if an app changes the entry meanwhile, it is
//! compared again. Values are decrypted with the keys of the source, and encrypted with those of the target.
//!
//! A counter is one entry, whatever its stripes are in either store.

use super::bulk::{
    ATTEMPTS_MAX, PROGRESS_EVERY, decrypt, failed, list, rewrite, update_mark, with_node, write,
};
use futures_util::future::try_join_all;
use outrigger_command::{
    Context, Outcome,
    failure::{Exit, Failure},
    output::{self, OutputArgs},
};
use outrigger_kernel::{TokioWorld, World};
use outrigger_node::{
    settings::flags::Flags,
    state_stores::{OpenStateStore, app_of_actor},
};
use outrigger_resources::json::Json;
use outrigger_state::{
    AnyStore, Change, Concurrency, Item, KEY_SEPARATOR, Listed, Tally, api::OutboxPublisher,
    counter_of, has_pending_write,
};
use serde_json::json;
use std::{
    collections::{BTreeMap, BTreeSet},
    process::ExitCode,
    sync::Arc,
};

/// Prefix of a component name that selects the component's entries in the embedded store.
const EMBEDDED: &str = "embedded:";
const COUNTERS_AT_ONCE: usize = 16;

/// Copy all entries of one state store to another, while apps use them.
///
/// Run it again to resume after an interruption, or to copy later changes: it writes only entries that differ.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct CopyArgs {
    /// The component to copy from; embedded:NAME for the entries of the component NAME in the embedded store.
    from: String,
    /// The component to copy to, named the same way.
    to: String,
    /// Only report what would be copied.
    #[arg(long)]
    dry_run: bool,
    /// Leave entries alone that the target has already, whatever their value.
    #[arg(long)]
    keep_existing: bool,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    flags: Flags,
}

pub(super) async fn run(args: CopyArgs, context: Context) -> Outcome {
    let CopyArgs { from, to, .. } = &args;
    if from == to {
        let what = format!("{from} cannot be copied to itself");
        return Err(Failure::new("OUTR-0001", Exit::Usage, what));
    }
    let world = Arc::clone(&context.world);
    let copied = with_node(&args.flags, context, async |node, app| {
        let find = async |name: &str| match name.strip_prefix(EMBEDDED) {
            Some(name) => node.embedded_state(app, name).await,
            None => node.state_store(app, name).await,
        };
        let (source, target) = (find(from).await?, find(to).await?);
        warn(&args, &source, &target);
        if let Some(space) = node.space_of_caches(app)?
            && has_pending_write(&space, "", |_| true).await == Ok(true)
        {
            output::note("Writes wait in a cache. They are copied only once they are flushed.");
        }
        let mut copy = Copy {
            prefix: only_prefix([&target.store, &source.store]),
            args: &args,
            source,
            target,
            world,
            counts: Counts::default(),
            counters_seen: BTreeSet::new(),
            left_out: BTreeSet::new(),
            has_actors: false,
        };
        copy.all().await?;
        copy.embedded_counters().await?;
        if !args.dry_run && copy.counts.read > 0 && copy.target.encryption.primary.is_some() {
            let name = to.trim_start_matches(EMBEDDED);
            update_mark(&copy.target, name, Arc::clone(&copy.world) as _).await?;
        }
        copy.note_actors(&app.id);
        Ok((copy.counts, Vec::from_iter(copy.left_out)))
    });
    let (Counts { read, written, same, kept, bytes, waiting }, left_out) = copied.await?;
    if waiting > 0 {
        output::note(&format!(
            "The events of {waiting} transactions wait in {from}, and are not copied. Keep it in use until they are published."
        ));
    }
    let verb = if args.dry_run { "would be copied" } else { "copied" };
    let mut last_report =
        format!("{written} of {read} entries {verb} from {from} to {to} ({bytes} bytes)");
    if same > 0 {
        last_report.push_str(&format!("; {same} were there already"));
    }
    if kept > 0 {
        last_report.push_str(&format!("; {kept} were left as the target has them"));
    }
    if !left_out.is_empty() {
        let apps = left_out.join(", ");
        last_report.push_str(&format!("; the actors of {apps} are NOT copied: each app needs a run with its NAMESPACE and --app-id"));
    }
    output::done(
        args.output.format(),
        &last_report,
        "written",
        &json!({ "from": from, "to": to, "read": read, "written": written, "same": same, "kept": kept, "bytes": bytes, "actorsLeftOut": left_out }),
    );
    Ok(ExitCode::SUCCESS)
}

/// Tells what will differ between the two stores.
fn warn(args: &CopyArgs, source: &OpenStateStore, target: &OpenStateStore) {
    let CopyArgs { from, to, .. } = args;
    if args.keep_existing && !target.store.has_etags() {
        output::note(&format!(
            "{to} has no etags, so what an app writes there during the copy may be replaced. Stop the apps first."
        ));
    }
    if let AnyStore::External(store) = &source.store
        && let Some(what) = store.unlisted()
    {
        output::note(&format!(
            "The {what} of {from} are NOT copied. If apps use them, keep {from}."
        ));
    }
    source.notices.iter().chain(&target.notices).for_each(|notice| output::note(notice));
    if source.encryption.primary.is_some() && target.encryption.primary.is_none() {
        output::note(&format!("{from} is encrypted, and its copy in {to} is not."));
    }
    if source.prefix != target.prefix && ![from, to].iter().any(|it| it.starts_with(EMBEDDED)) {
        let (old, new) = (&source.prefix, &target.prefix);
        output::note(&format!(
            "Keys keep their prefix, which is {old:?} in {from}, but {to} uses {new:?}. Apps find the copies only with a keyPrefix that gives the same."
        ));
    }
}

/// The prefix of all keys that are copied. A sharded store has the keys of one app alone.
fn only_prefix(stores: [&AnyStore; 2]) -> String {
    let prefix = stores.into_iter().find_map(|it| match it {
        AnyStore::External(store) if !store.key_prefix().is_empty() => {
            Some(store.key_prefix().to_owned())
        }
        _ => None,
    });
    if let Some(prefix) = &prefix {
        output::note(&format!(
            "A sharded store has the keys of one app, so only those with the prefix {prefix:?} are copied. --app-id names the app."
        ));
    }
    prefix.unwrap_or_default()
}

#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    read: u64,
    written: u64,
    same: u64,
    kept: u64,
    bytes: u64,
    /// The transactions whose events wait in the source. They are not copied, since both stores would publish them.
    waiting: usize,
}

struct Copy<'a> {
    args: &'a CopyArgs,
    source: OpenStateStore,
    target: OpenStateStore,
    world: Arc<TokioWorld>,
    /// What the keys that are copied begin with.
    prefix: String,
    counts: Counts,
    counters_seen: BTreeSet<String>,
    /// The apps whose actors are not copied.
    left_out: BTreeSet<String>,
    /// Whether actors of the named app have been copied.
    has_actors: bool,
}

impl Copy<'_> {
    async fn all(&mut self) -> Result<(), Failure> {
        let (mut after, mut has_ids) = (None, self.args.dry_run);
        let mut last_report = self.world.mono();
        loop {
            let mut page =
                list(&self.source, &self.args.from, &self.prefix, after.as_deref()).await?;
            let of_outbox = page.entries.extract_if(.., |entry| OutboxPublisher::owns(&entry.key));
            self.counts.waiting += of_outbox.filter(|it| !it.item.data.starts_with(b"{")).count();
            let stripes = page.entries.extract_if(.., |entry| counter_of(&entry.key).is_some());
            let counters = stripes.filter_map(|entry| counter_of(&entry.key).map(str::to_owned));
            self.counters(counters.collect()).await?;
            page.entries.retain(|entry| {
                let other = self.other_host(&entry.key);
                self.left_out.extend(other.map(str::to_owned));
                other.is_none()
            });
            self.has_actors |=
                page.entries.iter().any(|it| self.source.actor_key(&it.key).is_some());
            let entries = page.entries.into_iter().map(|Listed { key, item }| {
                let item = decrypt(&self.source, &self.args.from, &key, item)?;
                Ok((self.key_in_target(key), item))
            });
            let entries = entries.collect::<Result<BTreeMap<_, _>, Failure>>()?;
            let ids = format!("{}inbox:", self.prefix);
            if let (AnyStore::External(target), false) = (&self.target.store, has_ids)
                && entries.keys().any(|key| key.starts_with(&ids) && target.alone(key) == key)
            {
                target
                    .expect_ids_alone()
                    .await
                    .map_err(|error| failed(&self.args.to, "written", &error))?;
                has_ids = true;
            }
            self.page(entries.into_iter().map(|(key, item)| Listed { key, item }).collect())
                .await?;
            let now = self.world.mono();
            if now.since(last_report) >= PROGRESS_EVERY {
                last_report = now;
                let Counts { read, written, .. } = self.counts;
                output::note(&format!("{read} entries read, {written} of them differ ..."));
            }
            match page.next {
                Some(next) => after = Some(next),
                None => return Ok(()),
            }
        }
    }

    /// Tells what could keep the actors of the app `id` from their copied state.
    fn note_actors(&self, id: &str) {
        let (to, own) = (&self.args.to, self.target.actor_prefix.trim_end_matches(KEY_SEPARATOR));
        if !self.has_actors {
            return;
        }
        output::note(&format!(
            "Active actors keep their old state, so restart the instances of {id} that use {to} already."
        ));
        if matches!(self.target.store, AnyStore::Embedded(_)) {
            output::note(&format!(
                "The state of actors is copied for the app {own}. NAMESPACE names its namespace."
            ));
        } else if self.left_out.iter().any(|app| app.rsplit('/').next() == Some(id)) {
            output::note(&format!(
                "{id} has actors in several namespaces, which {to} does NOT keep apart. Copy each to a store of its own."
            ));
        }
    }

    /// The app whose actor has `key`, if that key is left out. To or from the embedded store, the keys of other apps' actors are:
    /// their namespaces are not known, so they could replace the state of another actor.
    fn other_host<'k>(&self, key: &'k str) -> Option<&'k str> {
        let [from, to] =
            [&self.source, &self.target].map(|it| matches!(it.store, AnyStore::Embedded(_)));
        app_of_actor(key).filter(|_| (from || to) && self.source.actor_key(key).is_none())
    }

    /// The key of an actor names its namespace only in the embedded store, and that of an inbox id a shard key only in a store with shards.
    fn key_in_target(&self, key: String) -> String {
        if let Some(rest) = self.source.actor_key(&key) {
            return format!("{}{rest}", self.target.actor_prefix);
        }
        match (&self.source.store, &self.target.store) {
            (_, AnyStore::External(target)) if target.alone(&key) != key => key,
            (AnyStore::External(source), _) => source.alone(&key).to_owned(),
            _ => key,
        }
    }

    /// Copies the counters that were added to in an embedded source.
    async fn embedded_counters(&mut self) -> Result<(), Failure> {
        let (from, mut after) = (&self.args.from, None);
        let AnyStore::Embedded(store) = self.source.store.clone() else { return Ok(()) };
        loop {
            let keys = store.counters(from.trim_start_matches(EMBEDDED), after.as_deref()).await;
            let keys = keys.map_err(|error| failed(from, "read", &error))?;
            let Some(last) = keys.last() else { return Ok(()) };
            after = Some(last.clone());
            self.counters(keys.into_iter().filter(|key| key.starts_with(&self.prefix)).collect())
                .await?;
        }
    }

    async fn counters(&mut self, mut keys: Vec<String>) -> Result<(), Failure> {
        keys.retain(|key| self.counters_seen.insert(key.clone()));
        for some in keys.chunks(COUNTERS_AT_ONCE) {
            for count in try_join_all(some.iter().map(|key| self.counter(key))).await? {
                self.counts.read += 1;
                *count(&mut self.counts) += 1;
            }
        }
        Ok(())
    }

    /// Copies one counter, and returns the count to which it belongs.
    async fn counter(&self, key: &str) -> Result<fn(&mut Counts) -> &mut u64, Failure> {
        let CopyArgs { from, to, dry_run, keep_existing, .. } = self.args;
        let read = async |open: &OpenStateStore, name: &str| {
            let store = (&open.store, name.trim_start_matches(EMBEDDED));
            let tally = Tally::read(store, &open.encryption, key).await;
            tally.map_err(|error| failed(name, "read", &format!("the counter {key:?}: {error}")))
        };
        let value = read(&self.source, from).await?.value.unwrap_or(0);
        for _ in 0..ATTEMPTS_MAX {
            let found = read(&self.target, to).await?;
            if found.value == Some(value) {
                return Ok(|counts| &mut counts.same);
            } else if found.value.is_some() && *keep_existing {
                return Ok(|counts| &mut counts.kept);
            } else if *dry_run
                || write(&self.target, to, vec![found.set(value)], &*self.world).await?
            {
                return Ok(|counts| &mut counts.written);
            }
        }
        Err(too_busy(to))
    }

    /// Copies one page of source entries to the target.
    async fn page(&mut self, entries: Vec<Listed>) -> Result<(), Failure> {
        let to = &self.args.to;
        let keys: Vec<String> = entries.iter().map(|entry| entry.key.clone()).collect();
        for _ in 0..ATTEMPTS_MAX {
            let found = if keys.is_empty() {
                Vec::new()
            } else {
                self.target
                    .store
                    .get_many(&keys)
                    .await
                    .map_err(|error| failed(to, "read", &error))?
            };
            let (mut counts, mut changes) = (self.counts, Vec::new());
            for (entry, found) in entries.iter().zip(&found) {
                counts.read += 1;
                match found {
                    Some(found) if self.is_copied(entry, found)? => counts.same += 1,
                    Some(_) if self.args.keep_existing => counts.kept += 1,
                    _ => {
                        if let Some(mut change) = rewrite(entry, found.as_ref(), &*self.world) {
                            if let Change::Set(set) = &mut change
                                && !self.target.store.has_etags()
                            {
                                set.concurrency = Concurrency::LastWrite;
                            }
                            counts.written += 1;
                            counts.bytes += entry.item.data.len() as u64;
                            changes.push(change);
                        }
                    }
                }
            }
            if self.args.dry_run || write(&self.target, to, changes, &*self.world).await? {
                self.counts = counts;
                return Ok(());
            }
        }
        Err(too_busy(to))
    }

    /// Whether `stored`, an item of the target, has the value of `entry` and needs no encrypting.
    fn is_copied(&self, entry: &Listed, stored: &Item) -> Result<bool, Failure> {
        let found = decrypt(&self.target, &self.args.to, &entry.key, stored.clone())?;
        let lacks_encryption = self.target.encryption.primary.is_some() && found == *stored;
        Ok(is_same(&entry.item, &found) && !lacks_encryption)
    }
}

fn too_busy(target: &str) -> Failure {
    failed(target, "written", &"apps change its entries faster than they can be compared")
        .help("run it again when there are fewer writes, or with --keep-existing")
}

/// Whether two items are equivalent. Some stores reformat JSON, and some have no content types.
fn is_same(one: &Item, other: &Item) -> bool {
    let expiry = |item: &Item| item.expires_at.map(|at| at.0 / 10_000);
    let close = match (expiry(one), expiry(other)) {
        (Some(one), Some(other)) => one.abs_diff(other) <= 1,
        (one, other) => one == other,
    };
    let json = |item: &Item| serde_json::from_slice::<Json>(&item.data).ok();
    close && (one.data == other.data || json(one).is_some_and(|value| Some(value) == json(other)))
}

#[cfg(test)]
mod tests {
    use super::is_same;
    use outrigger_kernel::{Wall, logical::HybridStamp};
    use outrigger_state::Item;

    fn item(data: &str, expires_at: Option<u64>) -> Item {
        Item {
            data: data.to_owned().into(),
            content_type: None,
            etag: String::new(),
            expires_at: expires_at.map(Wall),
            stamp: HybridStamp::default(),
        }
    }

    #[test]
    fn items_are_equal_despite_json_formatting_and_small_expiry_differences() {
        assert!(is_same(&item(r#"{"a":1,"b":2}"#, None), &item(r#"{"b": 2, "a": 1}"#, None)));
        assert!(!is_same(&item("text", None), &item("other", None)));
        assert!(!is_same(&item("1", None), &item("1", Some(50_000))));
        assert!(is_same(&item("1", Some(49_999)), &item("1", Some(50_001))));
        assert!(!is_same(&item("1", Some(10_000)), &item("1", Some(90_000))));
    }
}
