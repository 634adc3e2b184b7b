//! `outrigger state copy FROM TO`: makes one store equal to another, while runtimes use both.
//!
//! Only differing entries are written, so an interrupted copy can be resumed, and a second copy transfers later
//! changes. Each write is conditional on the etag read from the target, and is read back. Values are decrypted with the keys of the
//! source, and encrypted with those of the target. A counter is one entry, whatever its parts are in either store.
//!
//! | file | what |
//! |---|---|
//! | `passes.rs` | the passes over both stores, and what becomes of each kind of key |
//! | `entries.rs` | copying and deleting values and counters |
//! | `journal.rs` | what earlier runs have written, to tell that from the writes of apps |
//! | `actors.rs` | what keeps the actors of two namespaces apart |
//! | `encryption.rs` | what keeps apps with different encryption keys apart |

mod actors;
mod encryption;
mod entries;
mod journal;
mod passes;

use super::bulk::{failed, with_node};
use journal::Journal;
use outrigger_command::{
    Context, Outcome,
    failure::{Exit, Failure},
    output::{self, OutputArgs},
};
use outrigger_kernel::{AppName, Mono, StorageName, TokioWorld, World};
use outrigger_keyspace::Space;
use outrigger_node::state_stores::{Manifest, OpenStateStore};
use outrigger_settings::{app::AppSettings, flags::Flags};
use outrigger_state::{AnyStore, AppKeys, KEY_SEPARATOR, KeyPrefix, is_flushed_within};
use serde::Serialize;
use serde_json::json;
use std::{collections::BTreeSet, process::ExitCode, sync::Arc, time::Duration};
use tokio::sync::Mutex;

/// Prefix of a component name that selects the component's entries in the embedded store.
const EMBEDDED: &str = "embedded:";
const MANIFEST: &str = "the manifest of the copy";
/// How long a copy waits for write-back caches: their longest `flushInterval`, and time for the flush.
const FLUSHED_WITHIN: Duration = Duration::from_secs(90);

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
    /// Also replace the entries that have changed in the target since they were copied.
    #[arg(long, conflicts_with = "keep_existing")]
    overwrite: bool,
    /// Delete all entries of the target that the source lacks, under the key prefixes that the source has.
    #[arg(long, conflicts_with = "keep_existing")]
    prune: bool,
    /// Copy only the entries of the app that --app-id names, as when apps differ in their encryption keys.
    #[arg(long)]
    only_app: bool,
    /// Succeed although the source has sets, maps, waiting events or pending writes of a cache, which are not copied.
    #[arg(long)]
    partial: bool,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    flags: Flags,
}

/// What has become of the entries.
#[derive(Clone, Debug, Default, Serialize)]
struct Counts {
    read: u64,
    written: u64,
    same: u64,
    kept: u64,
    deleted: u64,
    /// Those that only the target has, and that stay.
    extra: u64,
    /// Those of other apps, with `--only-app`.
    skipped: u64,
    bytes: u64,
    /// Those that have changed in the target since they were copied, and the first of them.
    #[serde(skip)]
    newer: Option<(u64, String)>,
}

impl Counts {
    /// Whether no entry of the target has been left different from that of the source.
    fn is_exact(&self) -> bool {
        self.kept == 0 && self.newer.is_none()
    }
}

struct Copy<'a> {
    args: &'a CopyArgs,
    source: &'a OpenStateStore,
    target: &'a OpenStateStore,
    journal: Journal,
    /// If the source is a stand-in, whose move awaits this copy.
    manifest: Option<&'a Manifest>,
    world: Arc<TokioWorld>,
    /// What all keys that are listed begin with. It is empty unless a store is sharded.
    listed_prefix: &'a str,
    /// The key prefix of the named app.
    app_prefix: &'a str,
    /// The key prefixes of other apps whose values may be written.
    guarded_prefixes: Mutex<BTreeSet<String>>,
    counts: Counts,
    reported_at: Mono,
    /// The key prefixes of what was copied, as the target has them. The keys of other apps there are not touched.
    prefixes: BTreeSet<String>,
    counters_seen: BTreeSet<String>,
    /// Some keys of events that wait in the source. They are not copied, since both stores would publish them.
    waiting: Vec<String>,
    /// The apps whose actors are not copied.
    left_out: BTreeSet<String>,
    /// Whether actors of the named app have been copied.
    has_actors: bool,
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
        let source = find(from).await?;
        let target = find(to).await?;
        warn(&args, &source, &target);
        if let Some(space) = node.space_of_caches(app)? {
            await_caches(&args, &space, &source.store).await?;
        }

        let is_for_move = from.strip_prefix(EMBEDDED) == Some(to) && !target.store.can_list();
        let moved_apps = if is_for_move { node.moved_apps(app, to) } else { Vec::new() };
        let has_keys = target.encryption.primary.is_some() || target.encryption.secondary.is_some();

        // The target of a move cannot be encrypted anew, and apps that have moved write to it. The start of each app checks its copy.
        let only_app = args.only_app || (is_for_move && has_keys) || !moved_apps.is_empty();
        let args = CopyArgs { only_app, ..args.clone() };
        let mut manifest = if is_for_move {
            Box::pin(node.manifest_for_move(app, to, &target.store)).await?
        } else {
            None
        };
        if !args.dry_run
            && let Some(manifest) = &mut manifest
        {
            manifest.mark(&target.store).await.map_err(|error| failed(to, "written", &error))?;
            manifest.begin().await.map_err(|error| failed(MANIFEST, "written", &error))?;
        }

        // Keys keep their prefix, and `embedded:NAME` has no `keyPrefix` of its own.
        let app_prefix = if from.starts_with(EMBEDDED) { &target.prefix } else { &source.prefix };
        let location = manifest.as_ref().map(Manifest::location);
        let mut copy = Copy {
            journal: Journal::open(node, &args, &source, &target, location, app_prefix).await?,
            app_prefix,
            guarded_prefixes: Mutex::default(),
            manifest: manifest.as_ref(),
            listed_prefix: &only_prefix([&target.store, &source.store]),
            args: &args,
            source: &source,
            target: &target,
            reported_at: world.mono(),
            world,
            counts: Counts::default(),
            prefixes: BTreeSet::new(),
            counters_seen: BTreeSet::new(),
            waiting: Vec::new(),
            left_out: BTreeSet::new(),
            has_actors: false,
        };
        copy.refuse_without_journal(app, &moved_apps)?;
        Box::pin(copy.pass_over_source()).await?;
        copy.record_encryption().await?;
        copy.refuse_newer()?;
        if copy.counts.kept == 0 {
            copy.journal.mark_complete().await?;
        }

        Box::pin(copy.pass_over_target()).await?;
        copy.finish_actors(&app.id).await?;
        copy.refuse_partial().await?;
        Ok((copy.counts, Vec::from_iter(copy.left_out)))
    });

    let (counts, left_out) = copied.await?;
    report(&args, &counts, &left_out);
    Ok(ExitCode::SUCCESS)
}

/// Waits until `source` has the writes that its caches have acknowledged. Without them the copy would have outdated values.
async fn await_caches(args: &CopyArgs, space: &Space, source: &AnyStore) -> Result<(), Failure> {
    let name = args.from.trim_start_matches(EMBEDDED);
    if is_flushed_within(space, name, source, Duration::ZERO).await == Ok(true) {
        return Ok(());
    }
    output::note("Writes wait in a cache. They are copied only once they are flushed.");
    if args.dry_run || args.partial {
        return Ok(());
    }

    let is_flushed = is_flushed_within(space, name, source, FLUSHED_WITHIN).await;
    if is_flushed.map_err(|error| failed(name, "read", &error))? {
        return Ok(());
    }
    Err(failed(name, "copied", &"a write-back cache has not flushed its writes")
        .help("keep a runtime with the cache running until they are flushed; --partial copies without them"))
}

fn report(args: &CopyArgs, counts: &Counts, left_out: &[String]) {
    let CopyArgs { from, to, .. } = args;
    let Counts { read, written, bytes, .. } = counts;
    let would = if args.dry_run { "would be " } else { "" };
    let mut text =
        format!("{written} of {read} entries {would}copied from {from} to {to} ({bytes} bytes)");
    for (count, what) in [
        (counts.same, "were there already"),
        (counts.kept, "were left as the target has them"),
        (counts.deleted, &format!("{would}deleted")),
        (counts.extra, "are only in the target, and stay without --prune"),
        (counts.skipped, "of other apps were left out, and need a run for their app"),
    ] {
        if count > 0 {
            text.push_str(&format!("; {count} {what}"));
        }
    }

    if !left_out.is_empty() {
        let apps = left_out.join(", ");
        text.push_str(&format!("; the actors of {apps} are NOT copied: each app needs a run with its NAMESPACE and --app-id"));
    }

    let mut fields = json!(counts);
    fields["from"] = json!(from);
    fields["to"] = json!(to);
    fields["actorsLeftOut"] = json!(left_out);
    output::done(args.output.format(), &text, "written", &fields);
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
    if source.prefix != target.prefix && ![from, to].iter().any(|store| store.starts_with(EMBEDDED))
    {
        let old = &source.prefix;
        let new = &target.prefix;
        output::note(&format!(
            "Keys keep their prefix, which is {old:?} in {from}, but {to} uses {new:?}. Apps find the copies only with a keyPrefix that gives the same."
        ));
    }
}

/// The prefix of all keys that are copied. A sharded store has the keys of one app alone.
fn only_prefix(stores: [&AnyStore; 2]) -> String {
    let prefix = stores.into_iter().find_map(|store| match store {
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

impl Copy<'_> {
    /// The keys of the named app in `store`, which is the source or the target.
    fn keys_of_app(&self, store: &OpenStateStore) -> AppKeys {
        AppKeys { prefix: self.app_prefix.to_owned(), actor_prefix: store.actor_prefix.clone() }
    }

    /// Fails if one of `moved_apps` may have written the keys of `app` in the target, and nothing tells which.
    fn refuse_without_journal(
        &self,
        app: &AppSettings,
        moved_apps: &[String],
    ) -> Result<(), Failure> {
        let CopyArgs { to, keep_existing, overwrite, .. } = self.args;
        let Some(moved) = moved_apps.iter().find(|moved_app| self.may_share_keys(app, moved_app))
        else {
            return Ok(());
        };
        if self.journal.is_complete || *keep_existing || *overwrite {
            return Ok(());
        }

        Err(Failure::new("OUTR-0030", Exit::Failed, format!("{moved} has moved to {to} already"))
            .why("no journal tells its new writes from what was copied, so this could undo them")
            .help("check that the address and the name of the database are spelled as for the earlier copy")
            .help("to add the keys that are missing, also those that were deleted since, use --keep-existing")
            .help("to replace the new writes too, use --overwrite"))
    }

    /// Whether the app with the storage name `other` may have the key prefix of `app`.
    fn may_share_keys(&self, app: &AppSettings, other: &str) -> bool {
        if StorageName::new(&app.namespace, &app.id) == other {
            return true;
        }
        let other = AppName::from_storage_name(other);
        let gives_prefix = |kind: &KeyPrefix, app: AppName<'_>| {
            kind.start(app.id(), app.namespace(), &self.args.to) == self.app_prefix
        };
        // Only these prefixes depend on the app.
        let kinds = [KeyPrefix::AppId, KeyPrefix::Namespace];
        let kind =
            kinds.iter().find(|kind| gives_prefix(kind, AppName::new(&app.namespace, &app.id)));
        kind.is_none_or(|kind| gives_prefix(kind, other))
    }

    fn refuse_newer(&self) -> Result<(), Failure> {
        let Some((count, first)) = &self.counts.newer else { return Ok(()) };
        let what = format!(
            "{count} entries of {} have changed or were deleted since they were copied, such as {first:.200?}, and were left as they are",
            self.args.to
        );
        Err(Failure::new("OUTR-0030", Exit::Failed, what).help(
            "unless apps have made these changes after their switch, replace them with --overwrite",
        ))
    }
}

/// What becomes of an entry of the source.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    Same,
    Kept,
    /// The target does not have what was copied there: an app has written or deleted it.
    Newer,
    Written,
}

fn prefix_of(key: &str) -> &str {
    &key[..key.find(KEY_SEPARATOR).map_or(0, |at| at + KEY_SEPARATOR.len())]
}
