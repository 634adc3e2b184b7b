//! The list of blocks that a runtime serves.

#[cfg(test)]
mod tests;

use outrigger_server::Blocks;
use std::sync::LazyLock;

/// Every block, each after those that it uses.
pub static BLOCKS: LazyLock<Blocks> = LazyLock::new(|| {
    Blocks::new(&[
        &outrigger_schemas::SchemasBlock,
        &outrigger_events::EventsBlock,
        &outrigger_locks::LocksBlock,
        &outrigger_state::StateBlock,
        &outrigger_streams::StreamsBlock,
        &outrigger_shards::ShardsBlock,
        &outrigger_sites::SitesBlock,
        &outrigger_workflow::WorkflowBlock,
        &outrigger_jobs::JobsBlock,
        &outrigger_actors::ActorsBlock,
        &outrigger_configuration::ConfigurationBlock,
        &outrigger_secrets::SecretsBlock,
        &outrigger_bindings::BindingsBlock,
        &outrigger_sagas::SagasBlock,
        &outrigger_transactions::TransactionsBlock,
        &outrigger_cryptography::CryptographyBlock,
        &outrigger_insight::InsightBlock,
        &outrigger_rollouts::RolloutsBlock,
        &outrigger_gateway::GatewayBlock,
        &outrigger_backups::BackupsBlock,
        &outrigger_namespaces::NamespacesBlock,
        &outrigger_console::ConsoleBlock,
    ])
});
