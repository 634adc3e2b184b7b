//! Guards the values of other apps, which a copy stores with the encryption keys of the named app.
//!
//! That is right if the apps share their keys, and nothing in a store proves that they do. So the copy refuses where it knows of a
//! difference. Otherwise it sets the [mark](outrigger_state::EncryptionMark) of each app, which keeps one without keys from taking
//! ciphertext for its values. Such an app reads them with a secondary key, as after any change of keys.

use super::{
    super::bulk::{WRITE_TIMEOUT, decrypt, failed, mark_of, update_mark},
    Copy, EMBEDDED, Fate, prefix_of,
};
use outrigger_command::{
    failure::{Exit, Failure},
    output,
};
use outrigger_kernel::Deadline;
use outrigger_node::state_stores::OpenStateStore;
use outrigger_state::{Item, StoredKey};
use std::sync::Arc;

const ONLY_APP_ADVICE: &str =
    "if the apps differ in their encryption keys, run the copy for each app, with --only-app";

impl Copy<'_> {
    /// Call this before the entry with this `key` meets its `fate` in the target.
    pub(super) async fn guard_other_app(&self, key: &str, fate: Fate) -> Result<(), Failure> {
        // 0.3 may have encrypted it, without a mark.
        let is_encrypted = fate == Fate::Same && self.target.encryption.primary.is_some();
        if fate != Fate::Written && !is_encrypted {
            return Ok(());
        }
        let Some(prefix) = prefix_of_owner(key) else { return Ok(()) };

        // Counters are copied concurrently, and none may be written before the guard of its prefix has passed.
        let mut guarded = self.guarded_prefixes.lock().await;
        if !guarded.contains(prefix) && !self.keys_of_app(self.target).contains(key) {
            self.guard(prefix).await?;
            guarded.insert(prefix.to_owned());
        }
        Ok(())
    }

    async fn guard(&self, prefix: &str) -> Result<(), Failure> {
        let Self { args, target, .. } = *self;
        let encrypts = target.encryption.primary.is_some();
        if encrypts && self.journal.has_unencrypted_app(prefix).await? {
            return Err(self.differs(prefix, "were copied for an app without an encryption key"));
        }
        if encrypts {
            output::note(&format!(
                "The values with the prefix {prefix:.200?} get the encryption key of this app too. If their app has another key or none, it needs this one as its secondaryEncryptionKey. --only-app avoids that."
            ));
        }

        // The embedded store knows of each value whether it is encrypted.
        if !target.encryption.is_external {
            return Ok(());
        }

        let name = self.name_of_target();
        let mark = mark_of(target, name, prefix, Arc::clone(&self.world) as _);
        let deadline = Deadline::after(&*self.world, WRITE_TIMEOUT);
        let not_written = |error| failed(&args.to, "written", &error);
        if encrypts {
            if !args.dry_run {
                mark.set_for_other_app(name, deadline).await.map_err(not_written)?;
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

    /// Decrypts the item at `key` of `store`, which is called `name`.
    pub(super) fn decrypt(
        &self,
        store: &OpenStateStore,
        name: &str,
        key: &str,
        item: Item,
    ) -> Result<Item, Failure> {
        decrypt(store, name, key, item).map_err(|failure| self.with_advice(failure, store, key))
    }

    /// Adds to the `failure` to read `key` of `store` what helps if an encryption key is missing.
    pub(super) fn with_advice(
        &self,
        failure: Failure,
        store: &OpenStateStore,
        key: &str,
    ) -> Failure {
        if self.keys_of_app(store).contains(key) {
            failure.help("if a key is missing, such as that of a run for another app, give the component that key as secondaryEncryptionKey")
        } else {
            // With the key of that app as a secondary one, this run would store its values with the wrong key, or with none.
            failure.help(ONLY_APP_ADVICE)
        }
    }

    /// Records whether the named app's values in the target are encrypted, now that all have been compared.
    pub(super) async fn record_encryption(&self) -> Result<(), Failure> {
        let keys = &self.target.encryption;
        self.journal.note_app(self.app_prefix, keys).await?;
        if self.args.dry_run || self.counts.read == 0 || keys.primary.is_none() {
            return Ok(());
        }
        update_mark(self.target, self.name_of_target(), Arc::clone(&self.world) as _).await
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

/// The key prefix of the app that reads the value or the counter `key`. `None` if no app does.
fn prefix_of_owner(key: &str) -> Option<&str> {
    match StoredKey::parse(key) {
        StoredKey::Value { prefix, .. } | StoredKey::InboxId { prefix, .. } => Some(prefix),
        StoredKey::ActorValue { .. } => Some(prefix_of(key)),
        _ => None,
    }
}
