//! `outrigger state copy FROM TO`: all entries of one store into another, while runtimes use both.
//!
//! Only differing entries are written, so an interrupted copy can be resumed, and a second copy transfers later
//! changes. Each write is conditional on the etag read from the target: if an app changes the entry meanwhile, it is
//! compared again. Values are decrypted with the keys of the source, and encrypted with those of the target.

use crate::{
    cli::{
        Context, Outcome,
        backup::GRACE,
        output::{self, OutputArgs},
    },
    failure::{Exit, Failure},
    launch,
    node::{Node, state_stores::OpenStateStore},
    settings::{
        flags::Flags,
        node::{ComponentsMode, NodeSettings},
    },
};
use outrigger_api::OutboxPublisher;
use outrigger_kernel::{Deadline, TokioWorld, World};
use outrigger_resources::json::Json;
use outrigger_state::{ApplyError, Change, Concurrency, Item, Listed, Set, Ttl};
use serde_json::json;
use std::{process::ExitCode, sync::Arc, time::Duration};

/// Number of entries that are compared and written together.
const PAGE: usize = 200;
/// Maximum attempts for a page whose entries apps keep changing in the target.
const ATTEMPTS_MAX: u32 = 20;
/// Timeout for writing a page.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);
/// How often progress is reported.
const PROGRESS_EVERY: Duration = Duration::from_secs(2);
/// Prefix of a component name that selects the component's entries in the embedded store.
const EMBEDDED: &str = "embedded:";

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
    let (layers, _) = context.layers(&args.flags)?;
    let launch = launch::one_app(&layers, &context.environment, &[])?;
    // An unreachable external system must not be replaced by the embedded store.
    let settings = NodeSettings::read(&layers, &context.environment, ComponentsMode::Real)?;
    let world = Arc::clone(&context.world);
    let node =
        Node::open(settings, context.environment, Arc::clone(&world) as _, Arc::new(|_, _| {}));
    node.open_store().await?;
    let copied = async {
        let app = &launch.apps[0].settings;
        let find = async |name: &str| match name.strip_prefix(EMBEDDED) {
            Some(name) => node.embedded_state(app, name).await,
            None => node.state_store(app, name).await,
        };
        let (source, target) = (find(from).await?, find(to).await?);
        source.notices.iter().chain(&target.notices).for_each(|notice| output::note(notice));
        if source.encryption.primary.is_some() && target.encryption.primary.is_none() {
            output::note(&format!("{from} is encrypted, and its copy in {to} is not."));
        }
        let mut copy = Copy { args: &args, source, target, world, counts: Counts::default() };
        copy.all().await?;
        Ok::<_, Failure>(copy.counts)
    };
    let copied = copied.await;
    node.close_store(GRACE).await;
    let Counts { read, written, same, kept, bytes, waiting } = copied?;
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
    output::done(
        args.output.format(),
        &last_report,
        "written",
        &json!({ "from": from, "to": to, "read": read, "written": written, "same": same, "kept": kept, "bytes": bytes }),
    );
    Ok(ExitCode::SUCCESS)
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
    counts: Counts,
}

impl Copy<'_> {
    async fn all(&mut self) -> Result<(), Failure> {
        let mut after = None;
        let mut last_report = self.world.mono();
        loop {
            let page = self.source.store.list("", after.as_deref(), PAGE).await;
            let mut page = page.map_err(|error| failed(&self.args.from, "read", &error))?;
            let of_outbox = page.entries.extract_if(.., |entry| OutboxPublisher::owns(&entry.key));
            self.counts.waiting += of_outbox.filter(|it| !it.item.data.starts_with(b"{")).count();
            let entries = page.entries.into_iter().map(|Listed { key, item }| {
                let item = decrypt(&self.source, &self.args.from, &key, item)?;
                Ok(Listed { key, item })
            });
            self.page(&entries.collect::<Result<Vec<_>, Failure>>()?).await?;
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

    /// Copies one page of source entries to the target.
    async fn page(&mut self, entries: &[Listed]) -> Result<(), Failure> {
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
                        if let Some(set) = self.set(entry, found.as_ref()) {
                            counts.written += 1;
                            counts.bytes += entry.item.data.len() as u64;
                            changes.push(Change::Set(set));
                        }
                    }
                }
            }
            if !changes.is_empty() && !self.args.dry_run {
                let encrypted = self.target.encryption.encrypt(&mut changes);
                encrypted.map_err(|error| failed(to, "written", &error))?;
                let due = Deadline::after(&*self.world, WRITE_TIMEOUT);
                match self.target.store.apply(changes, Vec::new(), due).await {
                    Err(ApplyError::EtagMismatch { .. } | ApplyError::SomeEtagMismatch) => continue,
                    outcome => outcome.map_err(|error| failed(to, "written", &error))?,
                }
            }
            self.counts = counts;
            return Ok(());
        }
        let why = "apps change its entries faster than they can be compared";
        Err(failed(to, "written", &why)
            .help("run it again when there are fewer writes, or with --keep-existing"))
    }

    /// Whether `stored`, an item of the target, has the value of `entry` and needs no encrypting.
    fn is_copied(&self, entry: &Listed, stored: &Item) -> Result<bool, Failure> {
        let found = decrypt(&self.target, &self.args.to, &entry.key, stored.clone())?;
        let lacks_encryption = self.target.encryption.primary.is_some() && found == *stored;
        Ok(is_same(&entry.item, &found) && !lacks_encryption)
    }

    /// The write that replaces `found` with `entry`; `None` if the entry has expired meanwhile.
    fn set(&self, entry: &Listed, found: Option<&Item>) -> Option<Set> {
        let Item { data, content_type, expires_at, .. } = &entry.item;
        let left = expires_at.map(|at| at.since(self.world.wall()));
        if left.is_some_and(|left| left.is_zero()) {
            return None;
        }
        Some(Set {
            key: entry.key.clone(),
            data: data.clone(),
            content_type: content_type.clone(),
            etag: found.map(|found| found.etag.clone()),
            concurrency: Concurrency::FirstWrite,
            ttl: left.map_or(Ttl::Never, Ttl::After),
        })
    }
}

/// Decrypts the item at `key` of the store called `name`.
fn decrypt(store: &OpenStateStore, name: &str, key: &str, item: Item) -> Result<Item, Failure> {
    store.encryption.decrypt(item).map_err(|error| {
        failed(name, "read", &format!("the value of {key:?}: {error}")).help(
            "give the component that key as secondaryEncryptionKey, and run the command again",
        )
    })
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

fn failed(store: &str, what: &str, why: &dyn std::fmt::Display) -> Failure {
    Failure::new("OUTR-0030", Exit::Failed, format!("{store} cannot be {what}"))
        .why(why)
        .help("what was copied stays; run the same command again to go on")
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
