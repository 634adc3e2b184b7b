//! The journal of the copies from one store to another: for each key, a hash of what the target had when it was last equal.
//!
//! Stores do not tell who wrote an entry, or when. With the journal, a later run knows an entry that it may replace from one
//! that an app has written after the switch. It is kept in the embedded store, and expires by itself.

use super::{
    super::bulk::{WRITE_TIMEOUT, failed},
    CopyArgs,
};
use bytes::Bytes;
use outrigger_command::{failure::Failure, output};
use outrigger_kernel::{Deadline, Wall};
use outrigger_node::{Node, state_stores::OpenStateStore};
use outrigger_server::idempotency::digest;
use outrigger_state::{AnyStore, Change, Delete, Encryption, Set, Store, Ttl};
use std::time::Duration;

const KEPT_FOR: Duration = Duration::from_secs(30 * 24 * 60 * 60);
/// A note expires this long before its entry. An entry that is missing while its note is there has been deleted.
const EXPIRY_MARGIN: Duration = Duration::from_secs(1);
const HASH_BYTES: usize = 12;
/// The key that tells of a complete run. Those of entries are hashes.
const COMPLETE: &str = "complete";
/// Followed by the hash of a key prefix: the same for a run with `--only-app`.
const COMPLETE_FOR_APP: &str = "complete:";
/// Followed by the hash of a key prefix: the last run for the app with that prefix had no encryption key for the target.
const UNENCRYPTED: &str = "unencrypted:";
/// Followed by the hash of a prefix of actors in the target. The value is their prefix in the source.
const ACTORS: &str = "actors:";
const NAME: &str = "the journal of the copy";

/// What the target has under one key.
pub(super) struct Note {
    pub(super) hash: Bytes,
    pub(super) expires_at: Option<Wall>,
}

impl Note {
    pub(super) fn of(stored: &[u8], expires_at: Option<Wall>) -> Self {
        Self { hash: digest([stored]).slice(..HASH_BYTES), expires_at }
    }
}

pub(super) struct Journal {
    /// `None` if there is no embedded store, or if a dry run finds it outdated.
    store: Option<Store>,
    /// Whether an earlier run has noted every entry, so that one without a note is new.
    pub(super) is_complete: bool,
    /// The key that says so after this run.
    completion: String,
    is_dry_run: bool,
}

impl Journal {
    /// `location` identifies the target, if more than its address is known.
    pub(super) async fn open(
        node: &Node,
        args: &CopyArgs,
        source: &OpenStateStore,
        target: &OpenStateStore,
        location: Option<&str>,
        app_prefix: &str,
    ) -> Result<Self, Failure> {
        let [from, to] = [source, target].map(|side| match &side.store {
            AnyStore::External(store) => store.location().unwrap_or(store.key_prefix()),
            AnyStore::Embedded(_) => "embedded",
        });
        let to = location.filter(|location| !location.is_empty()).unwrap_or(to);
        let store =
            node.notes_of_command(&format!("copy {}", name_of(&[&args.from, from, &args.to, to])));
        let store = store.inspect_err(|failure| {
            output::note(&format!(
                "Without a journal, newer writes in {} are replaced: {}",
                args.to,
                failure.what()
            ));
        });

        let completion = if args.only_app {
            format!("{COMPLETE_FOR_APP}{}", name_of(&[app_prefix]))
        } else {
            COMPLETE.to_owned()
        };
        let mut journal =
            Self { store: store.ok(), is_complete: false, completion, is_dry_run: args.dry_run };

        // A target that cannot be listed counts as in use. An empty one has been cleared for a new attempt.
        let is_in_use = !matches!(target.store.walk("").find(|_| true).await, Ok(None))
            || matches!(&target.store, AnyStore::Embedded(store) if store.has_counters("").await != Ok(false));
        if !is_in_use {
            journal.clear().await?;
        }
        let completions = journal.get(&[COMPLETE.to_owned(), journal.completion.clone()]).await?;
        journal.is_complete = completions.iter().any(Option::is_some);
        Ok(journal)
    }

    async fn clear(&mut self) -> Result<(), Failure> {
        if self.is_dry_run {
            self.store = None;
        }
        let Some(store) = self.store.clone().map(AnyStore::from) else { return Ok(()) };
        let mut walk = store.walk("");
        while let Some(page) = walk.next().await.map_err(|error| failed(NAME, "read", &error))? {
            self.apply(page.iter().map(|row| Change::Delete(Delete::new(&row.key))).collect())
                .await?;
        }
        Ok(())
    }

    pub(super) async fn mark_complete(&self) -> Result<(), Failure> {
        let set = Set::new(&self.completion, "").expiring(Ttl::After(KEPT_FOR));
        self.apply(vec![Change::Set(set)]).await
    }

    /// Notes whether the app of this run, whose keys have `prefix`, can read encrypted values in the target.
    pub(super) async fn note_app(&self, prefix: &str, keys: &Encryption) -> Result<(), Failure> {
        let name = name_of_unencrypted(prefix);
        let change = if keys.primary.is_none() && keys.secondary.is_none() {
            Change::Set(Set::new(name, "").expiring(Ttl::After(KEPT_FOR)))
        } else {
            Change::Delete(Delete::new(name))
        };
        self.apply(vec![change]).await
    }

    pub(super) async fn has_unencrypted_app(&self, prefix: &str) -> Result<bool, Failure> {
        Ok(self.get(&[name_of_unencrypted(prefix)]).await?.iter().any(Option::is_some))
    }

    /// Notes that the actors with the prefix `in_target` are those with the prefix `in_source`.
    pub(super) async fn note_origin_of_actors(
        &self,
        in_target: &str,
        in_source: &str,
    ) -> Result<(), Failure> {
        let set = Set::new(name_of_actors(in_target), in_source.to_owned());
        self.apply(vec![Change::Set(set.expiring(Ttl::After(KEPT_FOR)))]).await
    }

    pub(super) async fn origin_of_actors(
        &self,
        in_target: &str,
    ) -> Result<Option<String>, Failure> {
        let value = self.get(&[name_of_actors(in_target)]).await?.pop().flatten();
        Ok(value.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()))
    }

    /// The hash that was noted for each of `keys`.
    pub(super) async fn read(&self, keys: &[String]) -> Result<Vec<Option<Bytes>>, Failure> {
        self.get(&Vec::from_iter(keys.iter().map(|key| name_of(&[key])))).await
    }

    async fn get(&self, names: &[String]) -> Result<Vec<Option<Bytes>>, Failure> {
        let Some(store) = &self.store else { return Ok(vec![None; names.len()]) };
        let items = store.get_many(names).await.map_err(|error| failed(NAME, "read", &error))?;
        Ok(items.into_iter().map(|item| item.map(|item| item.data)).collect())
    }

    /// Stores the note of each key, or removes it.
    pub(super) async fn write(&self, notes: Vec<(&str, Option<Note>)>) -> Result<(), Failure> {
        let Some(store) = &self.store else { return Ok(()) };
        let world = &**store.space().world();
        let lifetime = |note: &Note| {
            note.expires_at
                .map_or(KEPT_FOR, |at| at.since(world.wall().plus(EXPIRY_MARGIN)).min(KEPT_FOR))
        };
        let change = |(key, note): (&str, Option<Note>)| match note
            .map(|note| (lifetime(&note), note.hash))
        {
            Some((time, hash)) if !time.is_zero() => {
                Change::Set(Set::new(name_of(&[key]), hash).expiring(Ttl::After(time)))
            }
            _ => Change::Delete(Delete::new(name_of(&[key]))),
        };
        self.apply(notes.into_iter().map(change).collect()).await
    }

    async fn apply(&self, changes: Vec<Change>) -> Result<(), Failure> {
        if self.is_dry_run || changes.is_empty() {
            return Ok(());
        }
        let Some(store) = &self.store else { return Ok(()) };
        let deadline = Deadline::after(&**store.space().world(), WRITE_TIMEOUT);
        let written = store.apply(changes, deadline).await;
        written.map(drop).map_err(|error| failed(NAME, "written", &error))
    }
}

fn name_of_actors(prefix: &str) -> String {
    format!("{ACTORS}{}", name_of(&[prefix]))
}

fn name_of_unencrypted(prefix: &str) -> String {
    format!("{UNENCRYPTED}{}", name_of(&[prefix]))
}

/// The keys of other systems may be too long for the embedded store.
fn name_of(parts: &[&str]) -> String {
    format!("{:x}", digest(parts.iter().map(|part| part.as_bytes())).slice(..HASH_BYTES))
}
