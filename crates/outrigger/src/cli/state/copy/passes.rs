//! The two passes of a copy: over the source for what differs, and over the target for what the source no longer has.

use super::{
    super::bulk::{PROGRESS_EVERY, failed},
    Copy, Counts, EMBEDDED, MANIFEST,
    entries::read,
    prefix_of,
};
use outrigger_command::{
    failure::{Exit, Failure},
    output,
};
use outrigger_kernel::{Wall, World};
use outrigger_node::state_stores::{Manifest, OpenStateStore};
use outrigger_state::{AnyStore, AppKeys, Listed, Row, StoredKey};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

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
    /// `--only-app` excludes it.
    OfOtherApp,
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
            | StoredKey::CopyMark { .. }
            | StoredKey::ShardGuard { .. }
            | StoredKey::ShardProgress { .. }
            | StoredKey::ShardMarker { .. } => Self::Skipped,
        }
    }
}

fn is_embedded(open: &OpenStateStore) -> bool {
    matches!(open.store, AnyStore::Embedded(_))
}

/// Decides the treatment of the keys of one of the two stores.
struct Rules<'a> {
    own: &'a OpenStateStore,
    other: &'a OpenStateStore,
    /// With `--only-app`, the keys that are copied.
    only: Option<AppKeys>,
}

impl Rules<'_> {
    fn for_entry<'k>(&self, key: &'k str) -> Treatment<'k> {
        match Treatment::of(key, self.own, self.other) {
            Treatment::Value(_) | Treatment::InboxId(_) | Treatment::PartOf(_)
                if self.excludes(key) =>
            {
                Treatment::OfOtherApp
            }
            treatment => treatment,
        }
    }

    fn for_row<'k>(&self, row: &'k Row) -> Treatment<'k> {
        match row {
            Row::Entry(key) => self.for_entry(key),
            Row::Counter(key) if self.excludes(key) => Treatment::OfOtherApp,
            Row::Counter(key) => Treatment::PartOf(key),
        }
    }

    fn excludes(&self, key: &str) -> bool {
        self.only.as_ref().is_some_and(|keys| !keys.contains(key))
    }
}

/// Rows that the source no longer has, with what stands for them in the target.
#[derive(Default)]
struct Deletions {
    rows: Vec<Row>,
    /// The key of each value in the source, and its key in the target.
    values: Vec<(String, String)>,
    counters: Vec<String>,
}

impl Deletions {
    fn of(rows: Vec<Row>, rules: &Rules<'_>) -> Self {
        let mut deletions = Self::default();
        for row in rows {
            match rules.for_row(&row) {
                Treatment::Value(in_target) => {
                    deletions.values.push((row.key().to_owned(), in_target))
                }
                Treatment::PartOf(counter) => deletions.counters.push(counter.to_owned()),
                Treatment::LeftOut(_) | Treatment::OfOtherApp => continue,
                Treatment::InboxId(_) | Treatment::Outbox | Treatment::Skipped => {}
            }
            deletions.rows.push(row);
        }
        deletions
    }
}

impl<'a> Copy<'a> {
    /// For the keys of the store `own`.
    fn rules(&self, own: &'a OpenStateStore, other: &'a OpenStateStore) -> Rules<'a> {
        Rules { own, other, only: self.args.only_app.then(|| self.keys_of_app(own)) }
    }

    pub(super) async fn pass_over_source(&mut self) -> Result<(), Failure> {
        let Self { args, source, target, listed_prefix, .. } = *self;
        let rules = self.rules(source, target);
        let mut walk = source.store.walk(listed_prefix);
        let mut expects_ids = args.dry_run;
        while let Some(page) =
            walk.next().await.map_err(|error| failed(&args.from, "read", &error))?
        {
            // Redis may list a key twice.
            let mut values = BTreeMap::new();
            let mut counters = Vec::new();
            let mut rows = Vec::new();
            for Listed { key, item } in page {
                let treatment = rules.for_entry(&key);
                if !matches!(treatment, Treatment::LeftOut(_) | Treatment::OfOtherApp) {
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
                        if source.actor_key(&key).is_some() {
                            self.claim_actors().await?;
                        }
                        values.insert(in_target, self.decrypt(source, &args.from, &key, item)?);
                    }
                    Treatment::PartOf(counter) => counters.push(counter.to_owned()),
                    Treatment::LeftOut(app) => drop(self.left_out.insert(app.to_owned())),
                    Treatment::OfOtherApp => self.counts.skipped += 1,
                    // Events are a JSON list, and what else an outbox keeps is an object.
                    Treatment::Outbox if self.waiting.len() < WAITING_SAMPLE => {
                        let is_events = !source
                            .encryption
                            .decrypt(item)
                            .is_ok_and(|plain| plain.data.starts_with(b"{"));
                        if is_events {
                            self.waiting.push(key);
                        }
                    }
                    Treatment::Outbox | Treatment::Skipped => {}
                }
            }

            let values = values.into_iter().map(|(key, item)| Listed { key, item }).collect();
            self.copy_rows(&rows, values, counters).await?;
            self.report_progress();
        }

        let mut after = None;
        while let Some(counters) = self.next_counter_rows(&rules, &args.from, &mut after).await? {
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
        let manifest = if self.args.dry_run { None } else { self.manifest };
        if let Some(manifest) = manifest {
            manifest.note_copying(rows).await.map_err(not_noted)?;
        }
        self.copy_counters(counters).await?;
        self.copy_values(values).await?;

        // The counts do not say which rows still differ, so no later row counts as copied.
        if self.counts.is_exact()
            && let Some(manifest) = manifest
        {
            manifest.note_copied(rows).await.map_err(not_noted)?;
        }
        Ok(())
    }

    /// The pass over a target that cannot list its keys: the manifest knows those that the source has had.
    async fn pass_over_manifest(&mut self, manifest: &Manifest) -> Result<(), Failure> {
        let Self { args, source, target, .. } = *self;
        let rules = self.rules(source, target);
        let unread = |error| failed(MANIFEST, "read", &error);
        let not_noted = |error| failed(MANIFEST, "written", &error);

        // A row is in the manifest once for each address that it was copied to.
        let mut seen = BTreeSet::new();
        let mut notes = manifest.notes();
        while let Some(rows) = manifest.next_deleted(&mut notes).await.map_err(unread)? {
            let Deletions { rows, mut values, counters } = Deletions::of(rows, &rules);
            values.retain(|(in_source, _)| seen.insert(in_source.clone()));
            // The source may have no other key with such a prefix left.
            let keys = values.iter().map(|(_, in_target)| in_target).chain(&counters);
            self.prefixes.extend(keys.map(|key| prefix_of(key).to_owned()));
            self.delete_counters(counters).await?;
            let entries = self.entries_in_target(values).await?;
            self.delete_values(entries).await?;
            // The target has none of these rows, unless it has kept one for lack of `--prune`. The counts do not say which.
            if !args.dry_run && self.counts.extra == 0 {
                manifest.note_deleted(&rows).await.map_err(not_noted)?;
            }
        }
        Ok(())
    }

    /// Those of [`Deletions::values`] that the target has, each under its key in the source.
    async fn entries_in_target(
        &self,
        values: Vec<(String, String)>,
    ) -> Result<BTreeMap<String, Listed>, Failure> {
        let keys = Vec::from_iter(values.iter().map(|(_, in_target)| in_target.clone()));
        let found = read(self.target, &self.args.to, &keys).await?;
        let mut entries = BTreeMap::new();
        for ((in_source, key), item) in values.into_iter().zip(found) {
            if let Some(item) = item {
                entries.insert(in_source, Listed { key, item });
            }
        }
        Ok(entries)
    }

    pub(super) async fn pass_over_target(&mut self) -> Result<(), Failure> {
        let Self { args, source, target, listed_prefix, manifest, .. } = *self;
        if !target.store.can_list() && manifest.is_none() {
            output::note(&format!(
                "{} cannot list its keys, so nothing is deleted there.",
                args.to
            ));
            return Ok(());
        }

        if let Some(manifest) = manifest {
            return self.pass_over_manifest(manifest).await;
        }
        if args.prune && self.counts.read + self.counts.skipped == 0 {
            let what = format!("{} has no entries, so --prune deletes nothing", args.from);
            let failure = Failure::new("OUTR-0030", Exit::Failed, what);
            return Err(failure.help("check its address and its database"));
        }

        // The actors of the target may be those that the source has in another namespace.
        let keeps_actors = !self.has_actors && !self.left_out.is_empty();
        let rules = self.rules(target, source);
        let mut walk = target.store.walk(listed_prefix);
        while let Some(page) =
            walk.next().await.map_err(|error| failed(&args.to, "read", &error))?
        {
            let mut values = BTreeMap::new();
            let mut counters = Vec::new();
            for entry in page {
                match rules.for_entry(&entry.key) {
                    Treatment::Value(_)
                        if keeps_actors && target.actor_key(&entry.key).is_some() => {}
                    Treatment::Value(in_source) => drop(values.insert(in_source, entry)),
                    Treatment::PartOf(counter) => counters.push(counter.to_owned()),
                    Treatment::InboxId(_)
                    | Treatment::LeftOut(_)
                    | Treatment::OfOtherApp
                    | Treatment::Outbox
                    | Treatment::Skipped => {}
                }
            }

            self.delete_counters(counters).await?;
            self.delete_values(values).await?;
            self.report_progress();
        }

        let mut after = None;
        while let Some(counters) = self.next_counter_rows(&rules, &args.to, &mut after).await? {
            self.delete_counters(counters).await?;
        }
        Ok(())
    }

    /// The next counters that an embedded store keeps outside its entries.
    async fn next_counter_rows(
        &self,
        rules: &Rules<'_>,
        name: &str,
        after: &mut Option<String>,
    ) -> Result<Option<Vec<String>>, Failure> {
        let AnyStore::Embedded(store) = &rules.own.store else { return Ok(None) };
        let keys = store.counters(name.trim_start_matches(EMBEDDED), after.as_deref()).await;
        let mut keys = keys.map_err(|error| failed(name, "read", &error))?;
        *after = keys.last().cloned();
        keys.retain(|key| key.starts_with(self.listed_prefix) && !rules.excludes(key));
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
