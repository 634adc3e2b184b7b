//! Reports a state store that would look empty although Dapr has saved data with the same component file.

use super::actor_store;
use crate::{AnyStore, KeyPrefix, api::StateComponent};
use outrigger_command::failure::Failure;
use outrigger_kernel::{Deadline, within};
use outrigger_resources::{Component, Settings};
use outrigger_server::factory::{Assembly, EMBEDDED, file_of};
use std::{path::PathBuf, time::Duration};

/// How long a store is searched for a key. One that is down or very large does not stop the start.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(1);
/// What the keys begin with under which Dapr, before it had a scheduler, keeps reminders.
const REMINDERS: &str = "actors||";

/// The SQLite file with data that `component` names, unless it says that the embedded store is meant.
pub(super) fn unread_sqlite_file(
    assembly: &Assembly<'_>,
    component: &Component,
    settings: &Settings<'_>,
) -> Result<Option<PathBuf>, Failure> {
    if !component.type_name.starts_with("state.sqlite") || settings.switch(EMBEDDED)? == Some(true)
    {
        return Ok(None);
    }
    let address = settings.text("connectionString").or(settings.text("url")).unwrap_or_default();
    let path = address.trim_start_matches("file:").split('?').next().unwrap_or_default();
    let file = file_of(assembly.runtime.folder(), component, path);
    let has_data = file.metadata().is_ok_and(|metadata| metadata.is_file() && metadata.len() > 0);
    Ok(has_data.then_some(file))
}

/// The store of `component` has been built. One that has keys already is in use, and stays so.
pub(super) async fn report_hidden_data(
    assembly: &mut Assembly<'_>,
    component: &Component,
    sqlite_file: Option<PathBuf>,
) -> Result<(), Failure> {
    let name = &component.head.name;
    let Some(built) = assembly.built.of::<StateComponent>().get(name).cloned() else {
        return Ok(());
    };
    let prefix = built.prefix.start(assembly.app_id, assembly.namespace, name);
    let store = &built.store;
    let is_reloaded =
        assembly.previous.is_some_and(|all| all.of::<StateComponent>().contains_key(name));
    if is_reloaded {
        return Ok(());
    }

    if let Some(file) = sqlite_file
        && has_keys(assembly, store, "").await == Some(false)
    {
        let why = format!("the file {} exists, and Outrigger does not read SQLite", file.display());
        let help = format!(
            "add the entry {EMBEDDED} with the value \"true\" to begin empty in the embedded store, and save what the app needs through the state API"
        );
        return assembly.warn_or_refuse(component, &why, help);
    }

    if store.location().is_some()
        && actor_store::is_chosen(assembly.declared, name)
        && prefix != REMINDERS
        && has_keys(assembly, store, REMINDERS).await == Some(true)
    {
        let why = format!(
            "the store has Dapr's reminders under {REMINDERS}, and Outrigger does not fire them"
        );
        let help =
            "let the app register its reminders again, and then delete those keys".to_owned();
        assembly.warn_or_refuse(component, &why, help)?;
    }

    let (AnyStore::External(_), KeyPrefix::Literal(written)) = (store, &built.prefix) else {
        return Ok(());
    };
    let lower = written.to_lowercase();
    if *written != lower
        && has_keys(assembly, store, &prefix).await == Some(false)
        && has_keys(assembly, store, &prefix.to_lowercase()).await == Some(true)
    {
        let why = format!(
            "the store has keys with the prefix {lower}, as Dapr saves them, and none with {written}"
        );
        let help = format!("set keyPrefix to {lower}, or to another word to begin empty");
        return assembly.warn_or_refuse(component, &why, help);
    }
    Ok(())
}

/// `None` if the store does not tell.
async fn has_keys(assembly: &Assembly<'_>, store: &AnyStore, prefix: &str) -> Option<bool> {
    let world = &**assembly.runtime.world();
    let found =
        within(world, Deadline::after(world, SEARCH_TIMEOUT), store.walk(prefix).find(|_| true))
            .await;
    Some(found.ok()?.ok()?.is_some())
}
