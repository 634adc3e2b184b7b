//! The encryption keys of a state store, from its component, and the refusal of an encrypted store that has none.

use super::adoption::removed_from_place;
use crate::{Encryption, EncryptionMark, api::StateComponent, encryption_mark::Roster};
use outrigger_cipher::settings::KEY_SETTINGS;
pub use outrigger_cipher::settings::is_key_setting;
pub(super) use outrigger_cipher::settings::{ALLOW_UNENCRYPTED, keys};
use outrigger_command::failure::{Exit, Failure};
use outrigger_kernel::Deadline;
use outrigger_resources::{Component, Issue, Settings, Severity, codes};
use outrigger_server::factory::{Assembly, Backend};
use std::{sync::Arc, time::Duration};

/// How long a start or a reload waits for a store to say whether it is encrypted.
const MARK_TIMEOUT: Duration = Duration::from_secs(1);

/// How the values of the state store `component` are encrypted.
pub(super) fn read(
    assembly: &mut Assembly<'_>,
    component: &Component,
    settings: &Settings<'_>,
    backend: Backend,
) -> Result<Encryption, Failure> {
    let [primary, secondary] = keys(component, settings)?;
    assembly.issues.extend(unfinished_switch(component, settings));
    Ok(Encryption { primary, secondary, is_external: backend == Backend::External })
}

/// Gives the state store `component`, which has been built, its mark. Fails if the store is encrypted and has no keys.
///
/// This writes nothing, since the reload may still be refused, or the build be that of a dry run.
pub(super) async fn guard(
    assembly: &mut Assembly<'_>,
    component: &Component,
    allows_unencrypted: bool,
) -> Result<(), Failure> {
    let name = &component.head.name;
    // A shard has no keys of its own: its sharded store has them, and the mark.
    if assembly.parts.contains(name) {
        return Ok(());
    }
    let Some(state) = assembly.built.of::<StateComponent>().get(name) else { return Ok(()) };
    let mark = EncryptionMark::new(
        assembly.world(),
        state.store.clone(),
        state.encryption.clone(),
        state.prefix.start(assembly.app_id, assembly.namespace, name),
        name,
    )
    .with_roster(Roster {
        app_id: assembly.app_id.to_owned(),
        own: name.clone(),
        components: assembly.names_in_files.iter().map(|name| (*name).to_owned()).collect(),
    });

    if state.encryption.primary.is_none() && state.encryption.secondary.is_none() {
        if allows_unencrypted {
            return Ok(());
        }
        let before = predecessor(assembly, state);
        if before.is_some_and(|before| before.encryption.primary.is_some()) {
            return Err(keys_missing(component));
        }

        // A store that is down does not stop the start. Each write asks it again, until it responds.
        let looked =
            mark.before_write(Deadline::after(&**assembly.runtime.world(), MARK_TIMEOUT)).await;
        // A reload gives up the last key only when the store has said that it needs none.
        let had_key = before.is_some_and(|before| before.encryption.secondary.is_some());
        if mark.refuses_writes() || had_key && looked.is_err() {
            return Err(keys_missing(component));
        }
    }
    assembly.built.insert(name.clone(), Arc::new(mark));
    Ok(())
}

/// The store that `state` replaces in a reload: the one of its name, or else one with the same values that has left the files.
fn predecessor<'a>(
    assembly: &Assembly<'a>,
    state: &StateComponent,
) -> Option<&'a Arc<StateComponent>> {
    let previous = assembly.previous?.of::<StateComponent>();
    let start = |store: &StateComponent| {
        store.prefix.start(assembly.app_id, assembly.namespace, &store.name)
    };
    let renamed = || removed_from_place(assembly, state).find(|old| start(old) == start(state));
    previous.get(&*state.name).or_else(renamed)
}

/// The warning for a store with only a secondary key. That is a step of switching encryption on or off, or else a slip.
pub(super) fn unfinished_switch(component: &Component, settings: &Settings<'_>) -> Option<Issue> {
    let [primary, secondary] = KEY_SETTINGS;
    // A check of the files may not know the value of a reference.
    let is_reference =
        component.entry(secondary).is_some() && component.literal(secondary).is_none();
    let has_only_secondary =
        component.entry(primary).is_none() && (is_reference || settings.text(secondary).is_some());
    if !has_only_secondary || settings.switch(ALLOW_UNENCRYPTED) == Ok(Some(true)) {
        return None;
    }

    let name = &component.head.name;
    Some(Issue {
        severity: Severity::Warning,
        code: codes::NOT_IN_FORCE.id,
        origin: component.origin.clone(),
        message: format!(
            "{name} has no {primary}: it reads encrypted values, and writes unencrypted ones"
        ),
        remedy: format!(
            "Give it one, or set {ALLOW_UNENCRYPTED} to true while you switch encryption on or off."
        ),
    })
}

fn keys_missing(component: &Component) -> Failure {
    let name = &component.head.name;
    let what = format!(
        "the state store {name} is encrypted, and its component has no primaryEncryptionKey"
    );
    Failure::new("OUTR-0015", Exit::Usage, what)
        .at(&component.origin)
        .why("it could not read its values, and would write unencrypted ones")
        .help("give the component its primaryEncryptionKey")
        .help(format!(
            "to switch encryption off, give the key as secondaryEncryptionKey, run `outrigger state reencrypt {name}`, and then remove the key"
        ))
        .help("if `outrigger state copy` for another app has encrypted this app's values, give that app's key as secondaryEncryptionKey")
        .help(format!("if the key is lost, or the encrypted values belong to a component that you have removed, set {ALLOW_UNENCRYPTED} to true"))
}
