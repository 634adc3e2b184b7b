//! Guards the values of other apps, which a copy stores with the encryption keys of the named app.
//!
//! That is right if the apps share their keys, and nothing in a store proves that they do. So the copy refuses where it knows of a
//! difference. Otherwise it leaves a provisional [`EncryptionMark`], which keeps an app without keys from taking ciphertext for its
//! values. That app's own run, with `--only-app`, then replaces them.

use super::{
    super::bulk::{WRITE_TIMEOUT, failed, mark_of, update_mark},
    Copy, EMBEDDED, ONLY_APP_ADVICE,
    entries::prefix_of,
};
use outrigger_command::{
    failure::{Exit, Failure},
    output,
};
use outrigger_kernel::Deadline;
use outrigger_state::{Change, EncryptionMark, StoredKey};
use std::sync::Arc;

impl Copy<'_> {
    /// Call this before `changes` are written to the target.
    pub(super) async fn guard_other_apps(&self, changes: &[Change]) -> Result<(), Failure> {
        let own = self.keys_of_app(self.target);
        // Counters are copied concurrently, and none may be written before the guard of its prefix has passed.
        let mut guarded = self.guarded_prefixes.lock().await;
        for change in changes {
            if let Change::Set(set) = change
                && !own.contains(&set.key)
                && let Some(prefix) = prefix_of_owner(&set.key)
                && !guarded.contains(prefix)
            {
                self.guard(prefix).await?;
                guarded.insert(prefix.to_owned());
            }
        }
        Ok(())
    }

    async fn guard(&self, prefix: &str) -> Result<(), Failure> {
        let Self { args, target, .. } = *self;
        let encrypts = target.encryption.primary.is_some();
        if encrypts && self.journal.has_unencrypted_app(prefix).await? {
            return Err(self.differs(prefix, "were copied for an app without an encryption key"));
        }
        // The embedded store knows of each value whether it is encrypted.
        if !target.encryption.is_external {
            return Ok(());
        }
        let mark = self.mark(prefix);
        let deadline = Deadline::after(&*self.world, WRITE_TIMEOUT);
        let not_written = |error| failed(&args.to, "written", &error);
        if encrypts {
            output::note(&format!(
                "The values with the prefix {prefix:.200?} get the encryption key of this app too. If their app has another key or none, repeat the copy for it with --only-app."
            ));
            if !args.dry_run {
                mark.set_provisional(self.name_of_target(), deadline).await.map_err(not_written)?;
            }
            return Ok(());
        }
        // Without a primary key, this only looks for the mark.
        let checked = mark.before_write(deadline).await;
        if mark.refuses_writes() {
            return Err(self.differs(prefix, "are encrypted, and this app has no encryption key"));
        }
        output::note(&format!(
            "The values with the prefix {prefix:.200?} are copied too, without encryption. If their app has an encryption key, repeat the copy for it with --only-app."
        ));
        checked.map_err(not_written)
    }

    /// With `--only-app`, finds out whether a run for another app has encrypted this app's values.
    pub(super) async fn find_provisional_mark(&mut self) -> Result<(), Failure> {
        if !self.args.only_app {
            return Ok(());
        }
        let found = self.mark(&self.target.prefix).is_provisional().await;
        self.has_provisional_mark = found.map_err(|error| failed(&self.args.to, "read", &error))?;
        if self.has_provisional_mark {
            // That run has copied such keys, even if the source has none left.
            self.prefixes.insert(self.app_prefix.to_owned());
        }
        Ok(())
    }

    /// Whether an entry of the target that this app cannot decrypt is replaced, instead of stopping the copy.
    pub(super) fn replaces_unreadable(&self) -> bool {
        let args = self.args;
        args.only_app && !args.keep_existing && (self.has_provisional_mark || args.overwrite)
    }

    /// Adds to the `failure` of a decryption what helps if it comes from the key of another app.
    pub(super) fn with_advice(&self, failure: Failure) -> Failure {
        if self.args.only_app { failure } else { failure.help(ONLY_APP_ADVICE) }
    }

    /// Records whether the named app's values in the target are encrypted, now that all have been compared.
    pub(super) async fn record_encryption(&self) -> Result<(), Failure> {
        let keys = &self.target.encryption;
        self.journal.note_app(self.app_prefix, keys).await?;
        let has_encrypted = !self.args.dry_run && self.counts.read > 0 && keys.primary.is_some();
        if !has_encrypted || self.has_provisional_mark {
            return Ok(());
        }
        update_mark(self.target, self.name_of_target(), Arc::clone(&self.world) as _).await
    }

    /// Confirms or removes a provisional mark, once the target has nothing left that another app's run has encrypted for this app.
    pub(super) async fn settle_provisional_mark(&self) -> Result<(), Failure> {
        if self.args.dry_run || !self.has_provisional_mark {
            return Ok(());
        }
        if self.counts.is_exact() && self.counts.extra == 0 {
            let world = Arc::clone(&self.world);
            return update_mark(self.target, self.name_of_target(), world as _).await;
        }
        // An app with a key starts in spite of the mark, and may well share the key of that run.
        if self.target.encryption.primary.is_some() {
            return Ok(());
        }
        let what = format!("{} still has values of this app that are encrypted", self.args.to);
        Err(Failure::new("OUTR-0030", Exit::Failed, what)
            .why("a run for another app has copied them, and this run has left them as they are")
            .help("repeat it with --prune, and without --keep-existing"))
    }

    fn mark(&self, prefix: &str) -> EncryptionMark {
        mark_of(self.target, self.name_of_target(), prefix, Arc::clone(&self.world) as _)
    }

    fn name_of_target(&self) -> &str {
        self.args.to.trim_start_matches(EMBEDDED)
    }

    fn differs(&self, prefix: &str, how: &str) -> Failure {
        let what = format!("the values of another app cannot be copied to {}", self.args.to);
        Failure::new("OUTR-0030", Exit::Failed, what)
            .why(format!("those with the prefix {prefix:.200?} {how}"))
            .help(ONLY_APP_ADVICE)
    }
}

/// The key prefix of the app that reads `key`. `None` if no app does.
fn prefix_of_owner(key: &str) -> Option<&str> {
    match StoredKey::parse(key) {
        StoredKey::Value { prefix, .. } | StoredKey::InboxId { prefix, .. } => Some(prefix),
        StoredKey::CounterPart { counter, .. } => Some(prefix_of(counter)),
        StoredKey::ActorValue { .. } => Some(prefix_of(key)),
        _ => None,
    }
}
