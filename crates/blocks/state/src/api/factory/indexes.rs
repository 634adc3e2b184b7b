//! The indexes of a state store, from its component, and the refusal of those that could not work.

use crate::{
    Declaration, Index,
    api::{StateComponent, indexes::IndexKeeper},
};
use outrigger_cipher::settings::KEY_SETTINGS;
use outrigger_resources::{Component, Issue, Settings};
use outrigger_server::factory::{Assembly, Spec};
use std::sync::Arc;

pub(super) const SETTING: &str = "indexes";

/// Whether the connector of `component` has indexes, for a check that opens nothing.
pub(super) fn is_postgres(component: &Component) -> bool {
    ["state.postgresql", "state.postgres"]
        .iter()
        .any(|name| component.type_name.eq_ignore_ascii_case(name))
}

/// The indexes that `component` lists.
pub(super) fn read(
    component: &Component,
    settings: &Settings<'_>,
    can_have_indexes: bool,
) -> Result<Vec<Index>, Issue> {
    let unusable = |why: &str| settings.unusable(SETTING, why);
    let listed = Index::parse_list(settings.text(SETTING).unwrap_or_default());
    let indexes = listed.map_err(|error| unusable(&error.to_string()))?;
    if indexes.is_empty() {
        return Ok(indexes);
    }

    if !can_have_indexes {
        return Err(unusable(
            "only the embedded store and state.postgresql have indexes, and not with shards or sites",
        ));
    }
    // A check of the files may not know the value of a reference.
    let has_key = |name: &'static str| {
        settings.text(name).is_some()
            || (component.entry(name).is_some() && component.literal(name).is_none())
    };
    if KEY_SETTINGS.into_iter().any(has_key) {
        return Err(unusable(
            "the store has an encryption key, and an index would hold its fields unencrypted",
        ));
    }
    Ok(indexes)
}

/// Gives the store `state` its keeper, if it can have indexes.
pub(super) fn add_keeper(
    assembly: &mut Assembly<'_>,
    spec: &Spec<'_>,
    state: &StateComponent,
) -> Result<(), Issue> {
    let is_shard = assembly.parts.iter().any(|part| part == spec.name);
    let can_have_indexes = state.store.indexed().is_some() && !is_shard;
    let indexes = read(spec.component, &spec.settings, can_have_indexes)?;
    if can_have_indexes {
        let declared = Declaration {
            app: assembly.storage_name().into(),
            runtime: assembly.world().random(),
            prefix: state.prefix.start(assembly.app_id, assembly.namespace, spec.name),
            indexes,
        };
        assembly.built.insert(
            spec.name.to_owned(),
            Arc::new(IndexKeeper::new(state.store.clone(), declared)),
        );
    }
    Ok(())
}
