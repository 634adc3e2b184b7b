//! `outrigger state copy FROM TO`: all entries of one store into another, while runtimes use both.
//!
//! Only differing entries are written, so an interrupted copy can be resumed, and a second copy transfers later
//! changes. Each write is conditional on the etag read from the target: if an app changes the entry meanwhile, it is
//! compared again. Values are decrypted with the keys of the source, and encrypted with those of the target.
//!
//! What an embedded store has added to a counter counts as a part of the counter's first stripe, on either side.

use super::bulk::{ATTEMPTS_MAX, PROGRESS_EVERY, decrypt, failed, list, rewrite, with_node, write};
use outrigger_command::{
    Context, Outcome,
    failure::{Exit, Failure},
    output::{self, OutputArgs},
};
use outrigger_kernel::{TokioWorld, World, logical::HybridStamp};
use outrigger_node::{settings::flags::Flags, state_stores::OpenStateStore};
use outrigger_resources::json::Json;
use outrigger_state::{AnyStore, Item, Listed, api::OutboxPublisher};
use serde_json::json;
use std::{process::ExitCode, sync::Arc};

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
    let world = Arc::clone(&context.world);
    let copied = with_node(&args.flags, context, async |node, app| {
        let find = async |name: &str| match name.strip_prefix(EMBEDDED) {
            Some(name) => node.embedded_state(app, name).await,
            None => node.state_store(app, name).await,
        };
        let (source, target) = (find(from).await?, find(to).await?);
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
        let mut copy = Copy { args: &args, source, target, world, counts: Counts::default() };
        copy.all().await?;
        copy.counters().await?;
        Ok(copy.counts)
    });
    let Counts { read, written, same, kept, bytes, waiting } = copied.await?;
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
            let mut page = list(&self.source, &self.args.from, "", after.as_deref()).await?;
            let of_outbox = page.entries.extract_if(.., |entry| OutboxPublisher::owns(&entry.key));
            self.counts.waiting += of_outbox.filter(|it| !it.item.data.starts_with(b"{")).count();
            let entries = page.entries.into_iter().map(|Listed { key, item }| {
                let item = decrypt(&self.source, &self.args.from, &key, item)?;
                Ok(Listed { key, item })
            });
            self.page(entries.collect::<Result<_, Failure>>()?).await?;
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

    /// Copies the counters of an embedded source that have no first stripe.
    async fn counters(&mut self) -> Result<(), Failure> {
        let (from, mut after) = (&self.args.from, None);
        let AnyStore::Embedded(store) = self.source.store.clone() else { return Ok(()) };
        loop {
            let keys = store.counters(from.trim_start_matches(EMBEDDED), after.as_deref()).await;
            let keys = keys.map_err(|error| failed(from, "read", &error))?;
            let Some(last) = keys.last() else { return Ok(()) };
            after = Some(last.clone());
            let found = self.source.store.get_many(&keys).await;
            let found = found.map_err(|error| failed(from, "read", &error))?;
            let zero = Item {
                data: "0".into(),
                content_type: Some("application/json".to_owned()),
                etag: String::new(),
                expires_at: None,
                stamp: HybridStamp::default(),
            };
            let absent = keys.into_iter().zip(found).filter(|(_, found)| found.is_none());
            self.page(absent.map(|(key, _)| Listed { key, item: zero.clone() }).collect()).await?;
        }
    }

    /// Copies one page of source entries to the target.
    async fn page(&mut self, mut entries: Vec<Listed>) -> Result<(), Failure> {
        let to = &self.args.to;
        for (open, name, sign) in [(&self.source, &self.args.from, 1), (&self.target, to, -1)] {
            let AnyStore::Embedded(store) = &open.store else { continue };
            for Listed { key, item } in &mut entries {
                let added = store.added(name.trim_start_matches(EMBEDDED), key).await;
                if let Some(added) = added.map_err(|error| failed(name, "read", &error))? {
                    let stripe = serde_json::from_slice::<i64>(&item.data);
                    let stripe = stripe.map_err(|error| failed(&self.args.from, "read", &error))?;
                    item.data = stripe.wrapping_add(added.wrapping_mul(sign)).to_string().into();
                }
            }
        }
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
                        if let Some(change) = rewrite(entry, found.as_ref(), &*self.world) {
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
