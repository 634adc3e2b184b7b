//! Copies and deletes values and counters, unless apps have changed them in the target.

use super::{
    super::bulk::{ATTEMPTS_MAX, WRITE_TIMEOUT, failed, rewrite, write},
    Copy, EMBEDDED, Fate,
    journal::Note,
    prefix_of,
};
use bytes::Bytes;
use futures_util::future::try_join_all;
use outrigger_command::failure::Failure;
use outrigger_kernel::{Deadline, Wall, World};
use outrigger_node::state_stores::OpenStateStore;
use outrigger_resources::json::Json;
use outrigger_state::{
    Change, Concurrency, Delete, Encryption, GetError, Item, Listed, StoredKey, Tally,
};
use serde_json::Value;
use std::collections::BTreeMap;

const COUNTERS_AT_ONCE: usize = 16;
/// Stores round lifetimes, and a copy takes time.
const EXPIRY_TOLERANCE_MS: u64 = 20_000;

impl Copy<'_> {
    /// The fate of an entry that differs. The target has `in_target`, and had `noted` after the last copy.
    fn fate(&self, in_target: Option<&Note>, noted: Option<&Bytes>) -> Fate {
        let is_known = noted.is_some() || self.journal.is_complete;
        let is_newer = is_known && in_target.map(|note| &note.hash) != noted;
        if self.args.keep_existing {
            if in_target.is_some() { Fate::Kept } else { Fate::Written }
        } else if is_newer && !self.args.overwrite {
            Fate::Newer
        } else {
            Fate::Written
        }
    }

    fn count(&mut self, key: &str, fate: Fate) {
        if !self.prefixes.contains(prefix_of(key)) {
            self.prefixes.insert(prefix_of(key).to_owned());
        }
        self.counts.read += 1;
        *match fate {
            Fate::Same => &mut self.counts.same,
            Fate::Kept => &mut self.counts.kept,
            Fate::Newer => &mut self.counts.newer.get_or_insert_with(|| (0, key.to_owned())).0,
            Fate::Written => &mut self.counts.written,
        } += 1;
    }

    /// Copies decrypted `entries`, which have the keys of the target.
    pub(super) async fn copy_values(&mut self, entries: Vec<Listed>) -> Result<(), Failure> {
        let to = &self.args.to;
        let keys = Vec::from_iter(entries.iter().map(|entry| entry.key.clone()));
        let noted = self.journal.read(&keys).await?;
        for _ in 0..ATTEMPTS_MAX {
            let mut in_target = read(self.target, to, &keys).await?;
            let mut fates = Vec::new();
            let mut changes = Vec::new();
            for ((entry, in_target), noted) in entries.iter().zip(&in_target).zip(&noted) {
                let fate = match in_target {
                    Some(in_target) if self.is_copied(entry, in_target)? => Fate::Same,
                    _ => self.fate(in_target.as_ref().map(note_of).as_ref(), noted.as_ref()),
                };
                if fate == Fate::Written {
                    changes.extend(rewrite(entry, in_target.as_ref(), &*self.world));
                }
                self.guard_other_app(&entry.key, fate).await?;
                fates.push(fate);
            }

            if !self.args.dry_run && !changes.is_empty() {
                if !self.write(changes).await? {
                    continue;
                }
                in_target = read(self.target, to, &keys).await?;
            }

            let mut notes = Vec::new();
            for ((entry, in_target), mut fate) in entries.iter().zip(in_target).zip(fates) {
                let is_equal =
                    in_target.as_ref().map(|stored| self.has_value(entry, stored)).transpose()?;
                if fate == Fate::Written {
                    self.counts.bytes += entry.item.data.len() as u64;
                    // One with a lifetime may have expired since.
                    if !self.args.dry_run
                        && !self.args.keep_existing
                        && !is_equal.unwrap_or(entry.item.expires_at.is_some())
                    {
                        fate = Fate::Newer;
                    }
                }

                let note = in_target.as_ref().map(note_of);
                if is_equal == Some(true) && matches!(fate, Fate::Same | Fate::Written) {
                    notes.push((&*entry.key, note));
                }
                self.count(&entry.key, fate);
            }
            return self.journal.write(notes).await;
        }
        Err(too_busy(to))
    }

    /// Whether `stored`, an item of the target, has the value and the lifetime of `entry`, and needs no encrypting.
    fn is_copied(&self, entry: &Listed, stored: &Item) -> Result<bool, Failure> {
        let in_target = self.decrypt(self.target, &self.args.to, &entry.key, stored.clone())?;
        let lacks_encryption = self.target.encryption.primary.is_some() && in_target == *stored;
        Ok(is_same(&entry.item, &in_target) && !lacks_encryption)
    }

    /// Whether `stored` is what writing `entry` gives.
    fn has_value(&self, entry: &Listed, stored: &Item) -> Result<bool, Failure> {
        let in_target = self.decrypt(self.target, &self.args.to, &entry.key, stored.clone())?;
        let json = |data| serde_json::from_slice::<Value>(data).ok();
        Ok(Json::is_same(&entry.item.data, &in_target.data)
            || json(&entry.item.data)
                .zip(json(&in_target.data))
                .is_some_and(|(one, other)| is_respelt(&one, &other)))
    }

    /// Returns `false` if an app has changed one of the entries meanwhile.
    async fn write(&self, mut changes: Vec<Change>) -> Result<bool, Failure> {
        for change in &mut changes {
            if let (Change::Set(set), false) = (change, self.target.store.has_etags()) {
                set.concurrency = Concurrency::LastWrite;
            }
        }
        write(self.target, &self.args.to, changes, &*self.world).await
    }

    pub(super) async fn copy_counters(&mut self, mut keys: Vec<String>) -> Result<(), Failure> {
        keys.retain(|key| self.counters_seen.insert(key.clone()));
        for some in keys.chunks(COUNTERS_AT_ONCE) {
            let fates = try_join_all(some.iter().map(|key| self.copy_counter(key))).await?;
            some.iter().zip(fates).for_each(|(key, fate)| self.count(key, fate));
        }
        Ok(())
    }

    async fn copy_counter(&self, key: &str) -> Result<Fate, Failure> {
        let to = &self.args.to;
        let wanted = read_counter(self.source, &self.args.from, key).await;
        let wanted = wanted.map_err(|failure| self.with_advice(failure, self.source, key))?;
        if wanted.ends_at().is_some() && !self.target.store.has_counter_lifetimes() {
            let why = format!("the counter {key:.200?} has a lifetime, which it would lose there");
            return Err(failed(to, "written", &why).help("wait until it has expired, or delete it"));
        }

        let name = [name_of_counter(key)];
        let noted = self.journal.read(&name).await?.pop().flatten();
        for _ in 0..ATTEMPTS_MAX {
            let in_target = read_counter(self.target, to, key).await;
            let in_target =
                in_target.map_err(|failure| self.with_advice(failure, self.target, key))?;
            let is_equal = in_target.value == wanted.value
                && is_close(in_target.ends_at(), wanted.ends_at())
                && !self.lacks_encryption(key).await;
            let fate = if is_equal {
                Fate::Same
            } else {
                self.fate(note_of_counter(&in_target).as_ref(), noted.as_ref())
            };
            self.guard_other_app(key, fate).await?;
            if matches!(fate, Fate::Kept | Fate::Newer) || self.args.dry_run {
                return Ok(fate);
            }

            if is_equal || self.write(in_target.copy_from(&wanted, self.world.wall())).await? {
                return self
                    .journal
                    .write(vec![(&name[0], note_of_counter(&wanted))])
                    .await
                    .map(|()| fate);
            }
        }
        Err(too_busy(to))
    }

    /// Whether the target encrypts, and its counter can be read without a key.
    async fn lacks_encryption(&self, counter: &str) -> bool {
        let OpenStateStore { store, encryption, .. } = self.target;
        if encryption.primary.is_none() || !encryption.is_external {
            return false;
        }
        let no_keys = Encryption { primary: None, secondary: None, is_external: true };
        let tally = Tally::read((store, &self.args.to), &no_keys, counter).await;
        tally.is_ok_and(|tally| tally.value.is_some())
    }

    /// Counts an entry that only the target has, and returns whether to delete it now.
    fn count_missing(&mut self, key: &str) -> bool {
        if !self.prefixes.contains(prefix_of(key)) {
            return false;
        }
        *if self.args.prune { &mut self.counts.deleted } else { &mut self.counts.extra } += 1;
        self.args.prune && !self.args.dry_run
    }

    /// Deletes those of the target's `entries`, each under its key in the source, that the source lacks.
    pub(super) async fn delete_values(
        &mut self,
        entries: BTreeMap<String, Listed>,
    ) -> Result<(), Failure> {
        let (in_source, entries): (Vec<_>, Vec<_>) = entries.into_iter().unzip();
        let still_in_source = read(self.source, &self.args.from, &in_source).await?;
        let mut missing = Vec::new();
        for (entry, item) in entries.into_iter().zip(still_in_source) {
            if item.is_none() {
                missing.push(entry);
            }
        }

        let mut changes = Vec::new();
        let mut notes = Vec::new();
        for Listed { key, item } in &missing {
            if self.count_missing(key) {
                changes.push(Change::Delete(Delete::new(key).if_match(&item.etag)));
                notes.push((&**key, None));
            }
        }
        if !self.write(changes).await? {
            return Err(too_busy(&self.args.to));
        }
        self.journal.write(notes).await
    }

    /// Deletes those of the target's counters that the source has not had.
    pub(super) async fn delete_counters(&mut self, mut keys: Vec<String>) -> Result<(), Failure> {
        let to = &self.args.to;
        let store = &self.target.store;
        keys.retain(|key| self.counters_seen.insert(key.clone()));
        for key in keys {
            let exists = read_counter(self.target, to, &key).await?.value.is_some();
            if exists && self.count_missing(&key) {
                let (changes, also) =
                    Tally::deletion((store, to.trim_start_matches(EMBEDDED)), &key)
                        .map_err(|error| failed(to, "written", &error))?;
                let deleted = store
                    .apply_with(
                        changes,
                        Vec::new(),
                        also,
                        Deadline::after(&*self.world, WRITE_TIMEOUT),
                    )
                    .await;
                deleted.map_err(|error| failed(to, "written", &error))?;
                self.journal.write(vec![(&name_of_counter(&key), None)]).await?;
            }
        }
        Ok(())
    }
}

/// The stored items of `keys`. A key that the store cannot have counts as absent.
pub(super) async fn read(
    open: &OpenStateStore,
    name: &str,
    keys: &[String],
) -> Result<Vec<Option<Item>>, Failure> {
    if keys.is_empty() {
        return Ok(Vec::new());
    }
    match open.store.get_many(keys).await {
        Err(GetError::AnswerTooLarge | GetError::Key(_)) if keys.len() > 1 => {
            let (first, second) = keys.split_at(keys.len() / 2);
            Ok([
                Box::pin(read(open, name, first)).await?,
                Box::pin(read(open, name, second)).await?,
            ]
            .concat())
        }
        Err(GetError::Key(_)) => Ok(vec![None]),
        items => items.map_err(|error| failed(name, "read", &error)),
    }
}

async fn read_counter(open: &OpenStateStore, name: &str, key: &str) -> Result<Tally, Failure> {
    let tally =
        Tally::read((&open.store, name.trim_start_matches(EMBEDDED)), &open.encryption, key).await;
    tally.map_err(|error| failed(name, "read", &format!("the counter {key:?}: {error}")))
}

fn note_of(stored: &Item) -> Note {
    Note::of(&stored.data, stored.expires_at)
}

fn note_of_counter(tally: &Tally) -> Option<Note> {
    Some(Note::of(&tally.value?.to_le_bytes(), tally.ends_at()))
}

/// The key of a counter in the journal. A value may have the counter's own key.
fn name_of_counter(counter: &str) -> String {
    StoredKey::CounterPart { counter, number: 0 }.to_string()
}

fn too_busy(target: &str) -> Failure {
    failed(target, "written", &"apps change its entries faster than they can be compared")
        .help("run it again when there are fewer writes, or with --keep-existing")
}

/// Whether two items are equivalent. Some stores have no content types.
fn is_same(one: &Item, other: &Item) -> bool {
    is_close(one.expires_at, other.expires_at) && Json::is_same(&one.data, &other.data)
}

/// Whether they differ at most in how numbers are written: PostgreSQL stores `1e3` as `1000`.
fn is_respelt(one: &Value, other: &Value) -> bool {
    match (one, other) {
        (Value::Number(one), Value::Number(other)) => one.as_f64() == other.as_f64(),
        (Value::Array(one), Value::Array(other)) => {
            one.len() == other.len()
                && one.iter().zip(other).all(|(one, other)| is_respelt(one, other))
        }
        (Value::Object(one), Value::Object(other)) => {
            one.len() == other.len()
                && one.iter().all(|(name, one)| {
                    other.get(name).is_some_and(|counterpart| is_respelt(one, counterpart))
                })
        }
        _ => one == other,
    }
}

fn is_close(one: Option<Wall>, other: Option<Wall>) -> bool {
    one.zip(other)
        .map_or(one == other, |(one, other)| one.0.abs_diff(other.0) < EXPIRY_TOLERANCE_MS)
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
