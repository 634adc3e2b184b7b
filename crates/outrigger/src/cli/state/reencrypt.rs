//! `outrigger state reencrypt STORE`: writes an app's values again with the store's primary key, while runtimes use it.
//!
//! Each write is conditional on the etag that was read with the value, so no change or deletion of an app is undone.

mod counters;

use super::bulk::{
    ATTEMPTS_MAX, PROGRESS_EVERY, decrypt, failed, list, rewrite, update_mark, with_node, write,
};
use futures_util::{StreamExt, TryStreamExt, stream};
use outrigger_command::{
    Context, Outcome,
    failure::{Exit, Failure},
    output::{self, OutputArgs},
};
use outrigger_kernel::World;
use outrigger_node::{Node, state_stores::OpenStateStore};
use outrigger_settings::{app::AppSettings, flags::Flags};
use outrigger_state::{
    AnyStore, Encryption, Item, Listed, StoredKey, api::OutboxPublisher, has_pending_write,
};
use serde_json::json;
use std::{process::ExitCode, sync::Arc};

/// The most writes at once.
const WRITES_MAX: usize = 16;

/// Encrypt an app's values with the store's primary key, so that the secondary one can be removed.
///
/// Without a primary key, values are decrypted, and the store then starts without keys. Apps may go on using the store; the etags of rewritten values change.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct ReencryptArgs {
    /// The store.
    name: String,
    /// Only count the values that need it.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    flags: Flags,
}

pub(super) async fn run(args: ReencryptArgs, context: Context) -> Outcome {
    let name = &args.name;
    let world = Arc::clone(&context.world);
    let counted = with_node(&args.flags, context, async |node, app| {
        let store = node.state_store(app, name).await?;
        store.notices.iter().for_each(|notice| output::note(notice));
        if let Encryption { primary: None, secondary: None, .. } = store.encryption {
            let what = format!("{name} has no encryption key");
            return Err(Failure::new("OUTR-0001", Exit::Usage, what)
                .help("give its component a primaryEncryptionKey"));
        }
        if !store.store.has_etags() && !args.dry_run {
            let what = format!("{name} has no etags, so this could undo writes of the app");
            return Err(Failure::new("OUTR-0001", Exit::Usage, what)
                .help("keep the old key; or stop the app, and move to another table with outrigger state copy"));
        }
        if !store.store.can_list() {
            let what = format!("{name} cannot list its keys, so its values cannot be found");
            return Err(Failure::new("OUTR-0030", Exit::Failed, what)
                .help("keep the old key as secondaryEncryptionKey"));
        }

        // First, since such a write may reach the store behind the pages that are read.
        if let Some(space) = node.space_of_caches(app)? {
            let pending =
                has_pending_write(&space, &store.prefix, |write| is_outdated(&store, write));
            if pending.await.map_err(|error| failed(name, "read", &error))? {
                let why = "writes that wait in a cache still need the secondary key, or are not encrypted";
                return Err(failed(name, "encrypted anew", &why)
                    .help("keep the keys, and run this again once they are flushed"));
            }
        }
        if let AnyStore::External(external) = &store.store
            && let Some(in_place) = external.reencrypt(&store.prefix, args.dry_run)
        {
            let (read, written) =
                in_place.await.map_err(|error| failed(name, "encrypted anew", &error))?;
            output::note(
                "Sites pass values on. Keep the old key until this has written nothing at every site.",
            );
            finish(&args, &store, read, Arc::clone(&world) as _).await?;
            return Ok((Counts { read, written, skipped: 0 }, store.prefix.clone(), None));
        }

        let mut total = Counts::default();
        let mut twins = Twins { node, app, is_checked: false, obstacle: None };
        all_pages(&args, &store, Keys::OfApp, &mut twins, &mut total, &*world).await?;
        if store.has_actors && !store.actor_prefix.starts_with(&store.prefix) {
            all_pages(&args, &store, Keys::OfActors, &mut twins, &mut total, &*world).await?;
        }
        let counters = counters::encrypt_all(name, &store, args.dry_run).await?;
        total.read += counters;
        total.written += counters;
        check_outbox(node, app, name, &store).await?;
        finish(&args, &store, total.read, Arc::clone(&world) as _).await?;
        Ok((total, store.prefix, twins.obstacle))
    });

    let (counts, prefix, obstacle) = counted.await?;
    report(&args, counts, &prefix)?;
    match obstacle {
        Some(failure) if counts.skipped > 0 => Err(failure),
        _ => Ok(ExitCode::SUCCESS),
    }
}

fn report(args: &ReencryptArgs, counts: Counts, prefix: &str) -> Result<(), Failure> {
    let name = &args.name;
    let Counts { read, written, skipped } = counts;
    if read == 0 && !prefix.is_empty() {
        let what = format!("{name} has no keys that begin with {prefix:?}");
        return Err(Failure::new("OUTR-0022", Exit::NotFound, what)
            .help("give the --app-id, and the --data-dir or --store, that the app's runtime has"));
    }

    let verb = if args.dry_run { "would be written again" } else { "written again" };
    let left = if skipped > 0 { format!("; {skipped} left unencrypted") } else { String::new() };
    output::done(
        args.output.format(),
        &format!("{written} of {read} entries {verb} in {name}, under the prefix {prefix:?}{left}"),
        "written",
        &json!({ "store": name, "prefix": prefix, "read": read, "written": written, "skipped": skipped }),
    );
    Ok(())
}

/// Records whether the store is encrypted, now that all its `read` entries are in one form.
async fn finish(
    args: &ReencryptArgs,
    store: &OpenStateStore,
    read: usize,
    world: Arc<dyn World>,
) -> Result<(), Failure> {
    // No entries may mean a wrong app id, and a mark would keep that app from starting.
    let has_encrypted_nothing = read == 0 && store.encryption.primary.is_some();
    if args.dry_run || has_encrypted_nothing {
        return Ok(());
    }
    update_mark(store, &args.name, world).await
}

#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    read: usize,
    written: usize,
    /// Unencrypted values that may be another component's.
    skipped: usize,
}

/// The keys under the app's prefix, or those of its actors, which can have another.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Keys {
    OfApp,
    OfActors,
}

/// The search for a component without encryption keys that has the same entries, and could not read them once they are encrypted.
struct Twins<'a> {
    node: &'a Node,
    app: &'a AppSettings,
    is_checked: bool,
    /// Why unencrypted values must stay as they are.
    obstacle: Option<Failure>,
}

impl Twins<'_> {
    /// The first call opens the app's other components.
    async fn may_exist(&mut self, name: &str, store: &OpenStateStore) -> bool {
        if !std::mem::replace(&mut self.is_checked, true) {
            self.obstacle = match Box::pin(self.node.unencrypted_twin(self.app, name, store)).await
            {
                Ok(twin) => twin.map(|twin| shared_with(name, &twin)),
                Err(failure) => Some(failure.help(
                    "repair that component, or run this with a --resources-path that leaves it out",
                )),
            };
        }
        self.obstacle.is_some()
    }
}

fn shared_with(name: &str, twin: &str) -> Failure {
    Failure::new("OUTR-0030", Exit::Failed, format!("{name} still has unencrypted values"))
        .why(format!("they may belong to {twin}, which has the same database and key prefix, and no encryption key"))
        .help(format!("give {twin} the keys too and run this again, or let the app save the values of {name} again"))
}

/// Whether `key`, which begins with a prefix of `store`, is the app's. The keys of all apps begin with an empty prefix.
fn is_of_app(store: &OpenStateStore, key: &str) -> bool {
    !store.prefix.is_empty()
        || StoredKey::parse_under("", key).is_some()
        || store.actor_key(key).is_some()
}

/// Writes the entries with these `keys` again, and adds them to `total`.
async fn all_pages(
    args: &ReencryptArgs,
    store: &OpenStateStore,
    keys: Keys,
    twins: &mut Twins<'_>,
    total: &mut Counts,
    world: &dyn World,
) -> Result<(), Failure> {
    let mut after = None;
    let mut last_report = world.mono();
    loop {
        let (counts, next) = page(args, store, keys, after.as_deref(), twins, world).await?;
        total.read += counts.read;
        total.written += counts.written;
        total.skipped += counts.skipped;
        if world.mono().since(last_report) >= PROGRESS_EVERY {
            last_report = world.mono();
            output::note(&format!("{} entries read ...", total.read));
        }
        after = next;
        if after.is_none() {
            return Ok(());
        }
    }
}

/// Writes the entries of the page that follows `after` again. Returns where the next page begins, if there is one.
async fn page(
    args: &ReencryptArgs,
    store: &OpenStateStore,
    keys: Keys,
    after: Option<&str>,
    twins: &mut Twins<'_>,
    world: &dyn World,
) -> Result<(Counts, Option<String>), Failure> {
    let name = &args.name;
    let prefix = if keys == Keys::OfActors { &store.actor_prefix } else { &store.prefix };
    let has_foreign_actors = !store.has_actors && matches!(store.store, AnyStore::External(_));
    let mut written = 0;
    for _ in 0..ATTEMPTS_MAX {
        let mut page = list(store, name, prefix, after).await?;
        page.entries.retain(|entry| is_encryptable(StoredKey::parse(&entry.key)));
        // Another app's value that has the old key would be lost with that key.
        page.entries.retain(|entry| {
            is_of_app(store, &entry.key) || store.encryption.needs_secondary(&entry.item.data)
        });

        // The other keys under that prefix are those of another component.
        page.entries
            .retain(|entry| keys != Keys::OfActors || store.actor_key(&entry.key).is_some());

        let mut changes = Vec::new();
        let mut skipped = 0;
        for Listed { key, item } in &page.entries {
            if !store.encryption.is_current(item) {
                let decrypted = decrypt(store, name, key, item.clone());
                let decrypted = decrypted.map_err(|failure| failure.help("give the component that key as secondaryEncryptionKey, and run the command again"))?;
                let plain = Listed { key: key.clone(), item: decrypted };
                let is_plain = plain.item.data == item.data;
                let is_of_actor = store.actor_key(key).is_some();
                if is_plain && is_of_actor && has_foreign_actors {
                    continue;
                }

                if is_plain && !is_of_actor && twins.may_exist(name, store).await {
                    skipped += 1;
                } else {
                    changes.extend(rewrite(&plain, Some(item), world));
                }
            }
        }

        // An entry that is written in several attempts counts once.
        let read = page.entries.len();
        let counts = Counts { read, written: read.min(written + changes.len()), skipped };
        if args.dry_run || write(store, name, changes.clone(), world).await? {
            return Ok((counts, page.next));
        }
        // An app is busy with this page. One by one, only the entries that it changes are held up.
        let singles = changes.into_iter().map(|change| write(store, name, vec![change], world));
        let mut singles = stream::iter(singles).buffer_unordered(WRITES_MAX);
        while let Some(is_written) = singles.try_next().await? {
            written += usize::from(is_written);
        }
    }
    Err(failed(name, "written", &"apps keep writing its entries with another key")
        .help("give all runtimes the same primaryEncryptionKey first"))
}

fn is_encryptable(key: StoredKey<'_>) -> bool {
    match key {
        StoredKey::Value { .. }
        | StoredKey::InboxId { .. }
        | StoredKey::CounterPart { .. }
        | StoredKey::ActorValue { .. }
        | StoredKey::Foreign(_) => true,
        // Only the etag of a fence is read, and only its publisher may write to an outbox.
        StoredKey::ActorFence { .. }
        | StoredKey::Outbox { .. }
        | StoredKey::EncryptionMark { .. }
        | StoredKey::CopyMark { .. }
        | StoredKey::ShardGuard { .. }
        | StoredKey::ShardProgress { .. }
        | StoredKey::ShardMarker { .. } => false,
    }
}

/// Fails while events of an outbox need the secondary key. Only their publisher may write them.
async fn check_outbox(
    node: &Node,
    app: &AppSettings,
    name: &str,
    store: &OpenStateStore,
) -> Result<(), Failure> {
    let is_waiting =
        |row: &Listed| OutboxPublisher::owns(&row.key) && needs_old_key(store, &row.item);
    let waiting = store.store.walk(StoredKey::OUTBOXES).find(is_waiting).await;
    let waiting = waiting.map_err(|error| failed(name, "read", &error))?;
    if waiting.is_none() && !node.outbox_needs_secondary_key(app, name, store).await? {
        return Ok(());
    }
    let why = "events that wait in its outbox still need the secondary key";
    Err(failed(name, "encrypted anew", &why)
        .help("keep that key until the broker has taken the events, including delayed events"))
}

fn needs_old_key(store: &OpenStateStore, item: &Item) -> bool {
    let plain = store.encryption.decrypt(item.clone());
    !store.encryption.is_current(item) && plain.is_ok_and(|plain| plain.data != item.data)
}

/// Whether it has the old key or none. A write for an unencrypted store of the app looks the same.
fn is_outdated(store: &OpenStateStore, item: &Item) -> bool {
    !store.encryption.is_current(item) && store.encryption.decrypt(item.clone()).is_ok()
}
