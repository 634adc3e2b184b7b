//! Reads the settings of the store, and refuses a store whose engine this build has left out.

use outrigger_command::failure::{Exit, Failure};
use outrigger_connectors::build_features::POSTGRES;
use outrigger_settings::{
    Environment, Layers,
    node::{ComponentsMode, DataLocation, NodeSettings, StoreDatabase},
};

const HAS_POSTGRES: bool = cfg!(feature = "postgres");

/// [`NodeSettings::read`], for a node that this build can run.
///
/// # Errors
/// When a setting is wrong, or the store is one that this build cannot use.
pub fn node_settings(
    layers: &Layers,
    environment: &Environment,
    mode: ComponentsMode,
) -> Result<NodeSettings, Failure> {
    let settings = NodeSettings::read(layers, environment, mode)?;
    if !HAS_POSTGRES && matches!(settings.data, DataLocation::Database(_)) {
        return Err(without_postgres());
    }
    Ok(settings)
}

/// [`StoreDatabase::of`], or a refusal if this build cannot use a database.
pub fn store_database(
    layers: &Layers,
    environment: &Environment,
) -> Option<Result<StoreDatabase, Failure>> {
    let database = StoreDatabase::of(layers, environment)?;
    Some(if HAS_POSTGRES { database } else { Err(without_postgres()) })
}

/// The refusal of a store in PostgreSQL by a build that has left it out.
pub fn without_postgres() -> Failure {
    Failure::new("OUTR-0012", Exit::Usage, "a store in PostgreSQL is not available")
        .at("--store")
        .why(POSTGRES.cause())
        .help(POSTGRES.remedy())
}
