//! The layer that encrypts and decrypts values.

use super::{Commit, Items, Layer, Read};
use crate::{
    Change, EncryptionError, Item,
    api::{
        StateComponent,
        operation::{StateStore, WriteKind},
    },
    codes,
};
use outrigger_server::errors::Fault;

pub(in crate::api::operation) struct Encrypted<L>(pub(super) L);

impl<L: Layer> Layer for Encrypted<L> {
    async fn read(&self, store: &StateStore<'_>, read: Read<'_>) -> Result<Items, Fault> {
        let mut items = self.0.read(store, read).await?;
        items.truncate(read.keys.len());
        for (result, physical) in items.iter_mut().zip(read.keys) {
            if let Ok(stored) = result
                && stored.as_ref().is_some_and(|item| store.may_be_encrypted(item))
            {
                let key = read.single.unwrap_or_else(|| store.logical_key(physical));
                *result = store.decrypt(key, stored.take());
            }
        }
        Ok(items)
    }

    async fn write(&self, store: &StateStore<'_>, commit: &mut Commit) -> Result<(), Fault> {
        store.encrypt(commit.kind, &mut commit.changes)?;
        self.0.write(store, commit).await
    }
}

impl StateStore<'_> {
    /// Unless this holds, [`Self::decrypt`] returns `item` as it is.
    pub(in crate::api::operation) fn may_be_encrypted(&self, item: &Item) -> bool {
        self.mark.is_some()
            || self.component.encryption.is_encrypted(&item.data, item.content_type.as_deref())
    }

    pub(in crate::api) fn decrypt(
        &self,
        key: &str,
        stored: Option<Item>,
    ) -> Result<Option<Item>, Fault> {
        let StateComponent { name, encryption, .. } = &*self.component;
        // Without keys, only the mark tells the ciphertext of an external store from an app's own bytes.
        if self.mark.as_ref().is_some_and(|mark| mark.refuses_writes())
            && stored.as_ref().is_some_and(|item| crate::encryption::split(&item.data).is_some())
        {
            let message = format!(
                "could not get {key} from state store {name}: it is encrypted, and the component has no keys"
            );
            return Err(Fault::new(&codes::STATE_DECRYPT, message));
        }

        stored.map(|item| encryption.decrypt(item)).transpose().map_err(|error| {
            let message = format!("could not get {key} from state store {name}: {error}");
            Fault::new(&codes::STATE_DECRYPT, message)
        })
    }

    /// Turns the values of `changes` into their stored form.
    pub(in crate::api) fn encrypt(
        &self,
        WriteKind { code: entry, what, .. }: WriteKind,
        changes: &mut [Change],
    ) -> Result<(), Fault> {
        self.component.encryption.encrypt(changes).map_err(|error| {
            let is_input = error == EncryptionError::Ambiguous;
            let entry = if is_input { &codes::STATE_ENCRYPT } else { entry };
            Fault::new(entry, format!("could not {what} {}: {error}", self.component.name))
        })
    }
}
