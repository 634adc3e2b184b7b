//! Reports a state store that would look empty although Dapr has saved data with the same component file.

use super::{Builder, backend::EMBEDDED};
use outrigger_command::failure::Failure;
use outrigger_kernel::{Deadline, within};
use outrigger_resources::{Component, Settings};
use outrigger_state::{AnyStore, KeyPrefix, api::StateComponent};
use std::{path::PathBuf, time::Duration};

/// How long a store is searched for a key. One that is down or very large does not stop the start.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(2);

impl Builder<'_> {
    /// The SQLite file with data that `component` names, unless it says that the embedded store is meant.
    pub(super) fn unread_sqlite_file(
        &self,
        component: &Component,
        settings: &Settings<'_>,
    ) -> Result<Option<PathBuf>, Failure> {
        if !component.type_name.starts_with("state.sqlite")
            || settings.switch(EMBEDDED)? == Some(true)
        {
            return Ok(None);
        }
        let address =
            settings.text("connectionString").or(settings.text("url")).unwrap_or_default();
        let path = address.trim_start_matches("file:").split('?').next().unwrap_or_default();
        let file = self.app.file_of(component, path);
        let has_data = file.metadata().is_ok_and(|it| it.is_file() && it.len() > 0);
        Ok(has_data.then_some(file))
    }

    /// The store of `component` has been built. One that has keys already is in use, and stays so.
    pub(super) async fn report_hidden_data(
        &mut self,
        component: &Component,
        sqlite_file: Option<PathBuf>,
    ) -> Result<(), Failure> {
        let name = &component.head.name;
        let Some(built) = self.built.of::<StateComponent>().get(name) else { return Ok(()) };
        let prefix = built.prefix.start(&self.app.id, &self.app.namespace, name);
        let store = &built.store;
        let is_reloaded =
            self.previous.is_some_and(|all| all.of::<StateComponent>().contains_key(name));
        if is_reloaded {
            return Ok(());
        }
        if let Some(file) = sqlite_file
            && self.has_keys(store, "").await == Some(false)
        {
            let why =
                format!("the file {} exists, and Outrigger does not read SQLite", file.display());
            let help = format!(
                "add the entry {EMBEDDED} with the value \"true\" to begin empty in the embedded store, and save what the app needs through the state API"
            );
            return self.warn_or_refuse(component, &why, help);
        }
        let (AnyStore::External(_), KeyPrefix::Literal(written)) = (store, &built.prefix) else {
            return Ok(());
        };
        let lower = written.to_lowercase();
        if *written != lower
            && self.has_keys(store, &prefix).await == Some(false)
            && self.has_keys(store, &prefix.to_lowercase()).await == Some(true)
        {
            let why = format!(
                "the store has keys with the prefix {lower}, as Dapr saves them, and none with {written}"
            );
            let help = format!("set keyPrefix to {lower}, or to another word to begin empty");
            return self.warn_or_refuse(component, &why, help);
        }
        Ok(())
    }

    /// `None` if the store does not tell.
    async fn has_keys(&self, store: &AnyStore, prefix: &str) -> Option<bool> {
        let world = &*self.node.world;
        let found = within(
            world,
            Deadline::after(world, SEARCH_TIMEOUT),
            store.walk(prefix).find(|_| true),
        )
        .await;
        Some(found.ok()?.ok()?.is_some())
    }
}
