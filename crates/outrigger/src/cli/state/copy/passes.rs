//! The two passes of a copy: over the source for what differs, and over the target for what the source no longer has.

use super::{
    super::bulk::{PROGRESS_EVERY, decrypt, failed},
    Copy, Counts, EMBEDDED, MANIFEST,
    entries::{prefix_of, read},
};
use outrigger_command::{
    failure::{Exit, Failure},
    output,
};
use outrigger_kernel::{Wall, World};
use outrigger_node::state_stores::{Manifest, OpenStateStore};
use outrigger_state::{AnyStore, Listed, Row, StoredKey};
use std::{collections::BTreeMap, time::Duration};

/// How many keys of waiting events are looked at again at the end, and how long they have to be published.
const WAITING_SAMPLE: usize = 16;
const PUBLISHED_WITHIN: Duration = Duration::from_secs(2);

/// What a copy does with a key.
enum Treatment<'a> {
    /// It is copied, and has this key in the other store.
    Value(String),
    /// It is copied, and is left to expire if the source no longer has it.
    InboxId(String),
    PartOf(&'a str),
    /// It belongs to an actor of this other app.
    LeftOut(&'a str),
    Outbox,
    /// It is about the store that has it.
    Skipped,
}

impl<'a> Treatment<'a> {
    /// For a `key` of the store `own`.
    fn of(key: &'a str, own: &OpenStateStore, other: &OpenStateStore) -> Self {
        match StoredKey::parse(key) {
            StoredKey::Value { .. } | StoredKey::Foreign(_) => Self::Value(key.to_owned()),
            // Only a store with shards keeps the shard key.
            StoredKey::InboxId { .. } => Self::InboxId(match (&own.store, &other.store) {
                (_, AnyStore::External(other)) if other.alone(key) != key => key.to_owned(),
                (AnyStore::External(own), _) => own.alone(key).to_owned(),
                _ => key.to_owned(),
            }),
            StoredKey::CounterPart { counter, .. } => Self::PartOf(counter),
            // Only in the embedded store does such a key name its namespace. That of another app is not known, so its key could
            // replace the state of another actor.
            StoredKey::ActorValue { app, .. } => match own.actor_key(key) {
                Some(rest) => Self::Value(format!("{}{rest}", other.actor_prefix)),
                None if is_embedded(own) == is_embedded(other) => Self::Value(key.to_owned()),
                None => Self::LeftOut(app),
            },
            StoredKey::Outbox { .. } => Self::Outbox,
            StoredKey::ActorFence { .. }
            | StoredKey::EncryptionMark { .. }
            | StoredKey::ShardGuard { .. }
            | StoredKey::ShardProgress { .. }
            | StoredKey::ShardMarker { .. } => Self::Skipped,
        }
    }
}

fn is_embedded(open: &OpenStateStore) -> bool {
    matches!(open.store, AnyStore::Embedded(_))
}

impl Copy<'_> {
    pub(super) async fn pass_over_source(&mut self) -> Result<(), Failure> {
        let Self { args, source, target, prefix, .. } = *self;
        let mut walk = source.store.walk(prefix);
        let mut expects_ids = args.dry_run;
        while let Some(page) =
            walk.next().await.map_err(|error| failed(&args.from, "read", &error))?
        {
            // Redis may list a key twice.
            let mut values = BTreeMap::new();
            let mut counters = Vec::new();
            let mut rows = Vec::new();
            for Listed { key, item } in page {
                let treatment = Treatment::of(&key, source, target);
                if !matches!(treatment, Treatment::LeftOut(_)) {
                    rows.push((Row::Entry(key.clone()), item.expires_at));
                }
                if let (Treatment::InboxId(id), AnyStore::External(store), false) =
                    (&treatment, &target.store, expects_ids)
                    && store.alone(id) == id
                {
                    store
                        .expect_ids_alone()
                        .await
                        .map_err(|error| failed(&args.to, "written", &error))?;
                    expects_ids = true;
                }
                match treatment {
                    Treatment::Value(in_target) | Treatment::InboxId(in_target) => {
                        self.has_actors |= source.actor_key(&key).is_some();
                        values.insert(in_target, decrypt(source, &args.from, &key, item)?);
                    }
                    Treatment::PartOf(counter) => counters.push(counter.to_owned()),
                    Treatment::LeftOut(app) => drop(self.left_out.insert(app.to_owned())),
                    // Events are a JSON list, and what else an outbox keeps is an object.
                    Treatment::Outbox if self.waiting.len() < WAITING_SAMPLE => {
                        let is_events = !source
                            .encryption
                            .decrypt(item)
                            .is_ok_and(|it| it.data.starts_with(b"{"));
                        self.waiting.extend(is_events.then_some(key));
                    }
                    Treatment::Outbox | Treatment::Skipped => {}
                }
            }
            let values = values.into_iter().map(|(key, item)| Listed { key, item }).collect();
            self.copy_rows(&rows, values, counters).await?;
            self.report_progress();
        }
        let mut after = None;
        while let Some(counters) = self.next_counter_rows(source, &args.from, &mut after).await? {
            let rows = Vec::from_iter(counters.iter().map(|key| (Row::Counter(key.clone()), None)));
            self.copy_rows(&rows, Vec::new(), counters).await?;
        }
        Ok(())
    }

    /// Copies the `values` and `counters` that the source has in `rows`.
    async fn copy_rows(
        &mut self,
        rows: &[(Row, Option<Wall>)],
        values: Vec<Listed>,
        counters: Vec<String>,
    ) -> Result<(), Failure> {
        let not_noted = |error| failed(MANIFEST, "written", &error);
        let manifest = self.manifest.filter(|_| !self.args.dry_run);
        if let Some(manifest) = manifest {
            manifest.note_copying(rows).await.map_err(not_noted)?;
        }
        self.copy_counters(counters).await?;
        self.copy_values(values).await?;
        // The counts do not say which rows still differ, so no later row counts as copied.
        if let Some(manifest) = manifest.filter(|_| self.counts.is_exact()) {
            manifest.note_copied(rows).await.map_err(not_noted)?;
        }
        Ok(())
    }

    /// The pass over a target that cannot list its keys: the manifest knows those that the source has had.
    async fn pass_over_manifest(&mut self, manifest: &Manifest) -> Result<(), Failure> {
        let Self { args, source, target, .. } = *self;
        output::note(&format!(
            "{} cannot list its keys, so --prune deletes only what was copied to the same address.",
            args.to
        ));
        let mut notes = manifest.notes();
        while let Some(deleted) = manifest
            .next_deleted(&mut notes)
            .await
            .map_err(|error| failed(MANIFEST, "read", &error))?
        {
            let mut rows = Vec::new();
            let mut keys = Vec::new();
            let mut counters = Vec::new();
            for row in deleted {
                let treatment = match &row {
                    Row::Entry(key) => Treatment::of(key, source, target),
                    Row::Counter(key) => Treatment::PartOf(key),
                };
                match treatment {
                    Treatment::Value(in_target) => keys.push((row.key().to_owned(), in_target)),
                    Treatment::PartOf(counter) => counters.push(counter.to_owned()),
                    Treatment::LeftOut(_) => continue,
                    Treatment::InboxId(_) | Treatment::Outbox | Treatment::Skipped => {}
                }
                rows.push(row);
            }
            let (in_source, in_target): (Vec<_>, Vec<_>) = keys.into_iter().unzip();
            // The source may have no other key with such a prefix left.
            let prefixes = in_target.iter().chain(&counters).map(|key| prefix_of(key).to_owned());
            self.prefixes.extend(prefixes);
            let found = read(target, &args.to, &in_target).await?;
            let found = in_target
                .into_iter()
                .zip(found)
                .map(|(key, item)| Some(Listed { key, item: item? }));
            let values = in_source.into_iter().zip(found).filter_map(|(key, it)| Some((key, it?)));
            self.delete_counters(counters).await?;
            self.delete_values(values.collect()).await?;
            if args.prune && !args.dry_run {
                let noted = manifest.note_deleted(&rows).await;
                noted.map_err(|error| failed(MANIFEST, "written", &error))?;
            }
        }
        Ok(())
    }

    pub(super) async fn pass_over_target(&mut self) -> Result<(), Failure> {
        let Self { args, source, target, prefix, manifest, .. } = *self;
        if !target.store.can_list() && manifest.is_none() {
            output::note(&format!(
                "{} cannot list its keys, so nothing is deleted there.",
                args.to
            ));
            return Ok(());
        }
        if args.prune && self.counts.read == 0 {
            let what = format!("{} has no entries, so --prune deletes nothing", args.from);
            let help = match manifest {
                Some(_) => {
                    "delete the copied keys with the target's own tools, and start the apps with --allow-leftovers"
                }
                None => "check its address and its database",
            };
            return Err(Failure::new("OUTR-0030", Exit::Failed, what).help(help));
        }
        if let Some(manifest) = manifest {
            return self.pass_over_manifest(manifest).await;
        }
        // The actors of the target may be those that the source has in another namespace.
        let keeps_actors = !self.has_actors && !self.left_out.is_empty();
        let mut walk = target.store.walk(prefix);
        while let Some(page) =
            walk.next().await.map_err(|error| failed(&args.to, "read", &error))?
        {
            let mut values = BTreeMap::new();
            let mut counters = Vec::new();
            for entry in page {
                match Treatment::of(&entry.key, target, source) {
                    Treatment::Value(_)
                        if keeps_actors && target.actor_key(&entry.key).is_some() => {}
                    Treatment::Value(in_source) => drop(values.insert(in_source, entry)),
                    Treatment::PartOf(counter) => counters.push(counter.to_owned()),
                    Treatment::InboxId(_)
                    | Treatment::LeftOut(_)
                    | Treatment::Outbox
                    | Treatment::Skipped => {}
                }
            }
            self.delete_counters(counters).await?;
            self.delete_values(values).await?;
            self.report_progress();
        }
        let mut after = None;
        while let Some(counters) = self.next_counter_rows(target, &args.to, &mut after).await? {
            self.delete_counters(counters).await?;
        }
        Ok(())
    }

    /// The next counters that an embedded store keeps outside its entries.
    async fn next_counter_rows(
        &self,
        open: &OpenStateStore,
        name: &str,
        after: &mut Option<String>,
    ) -> Result<Option<Vec<String>>, Failure> {
        let AnyStore::Embedded(store) = &open.store else { return Ok(None) };
        let keys = store.counters(name.trim_start_matches(EMBEDDED), after.as_deref()).await;
        let mut keys = keys.map_err(|error| failed(name, "read", &error))?;
        *after = keys.last().cloned();
        keys.retain(|key| key.starts_with(self.prefix));
        Ok(after.is_some().then_some(keys))
    }

    fn report_progress(&mut self) {
        let now = self.world.mono();
        if now.since(self.reported_at) >= PROGRESS_EVERY {
            self.reported_at = now;
            let Counts { read, written, deleted, .. } = self.counts;
            output::note(&format!(
                "{read} entries read, {written} of them differ, {deleted} are gone ..."
            ));
        }
    }

    /// Fails if the source has something that apps would miss in the target.
    pub(super) async fn refuse_partial(&self) -> Result<(), Failure> {
        let (AnyStore::External(source), false) = (&self.source.store, self.args.partial) else {
            return Ok(());
        };
        let from = &self.args.from;
        let unread = |error| failed(from, "read", &error);
        let missing = |what: &str| {
            Failure::new(
                "OUTR-0030",
                Exit::Failed,
                format!("{from} has {what}, which cannot be copied"),
            )
            .help("all else is done; --partial accepts that")
        };
        if source.has_unlisted().await.map_err(unread)? {
            return Err(missing("sets or maps"));
        }
        if !self.waiting.is_empty() {
            self.world.sleep(PUBLISHED_WITHIN).await;
            if source.get_many(&self.waiting).await.map_err(unread)?.iter().any(Option::is_some) {
                return Err(missing("events that wait in an outbox")
                    .help("keep it in use until they are published"));
            }
        }
        Ok(())
    }
}
