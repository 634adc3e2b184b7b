//! PostgreSQL.
//!
//! | file | what |
//! |---|---|
//! | `target.rs`, `connection_string.rs`, `hosts.rs`, `tls.rs` | the settings by which a component names its server |
//! | `client.rs`, `lease.rs`, `connections.rs`, `statement.rs` | a pool of connections, and statements on them |
//! | `cancel.rs`, `abandoned.rs` | the end of statements that time out or are abandoned |
//! | `fault.rs` | error messages |
//! | `state.rs`, `tables.rs` | state stores, in the tables that Dapr makes |
//! | `state/indexes.rs`, `state/index_sql.rs` | their indexes |
//! | `configuration.rs` | configuration, in a table of the user's own |
//! | `binding.rs`, `parameters.rs`, `columns.rs` | the SQL output binding |
//! | `two_phase.rs` | that binding as a participant of two-phase commit |
//! | `outbox.rs`, `stalls.rs` | events that an app's own transaction writes |
//! | `server.rs` | connections for the store in PostgreSQL |

mod abandoned;
mod binding;
mod cancel;
mod cancel_request;
mod client;
mod columns;
mod configuration;
mod connection_string;
mod connections;
mod fault;
mod guard;
mod hosts;
mod lease;
mod outbox;
mod parameters;
mod server;
mod stalls;
mod state;
mod statement;
mod tables;
mod target;
mod tls;
mod two_phase;

pub use binding::SqlBinding;
pub use client::PostgresClient;
pub(crate) use configuration::Configuration;
pub use connection_string::ConnectionStringError;
pub use fault::PostgresFault;
pub use outbox::Outbox;
pub use server::Server;
pub use state::StateStore;
pub use tls::TlsError;

use crate::ConnectorContext;
use outrigger_bindings::{Binding, Input};
use outrigger_resources::{Issue, Settings};
use std::sync::Arc;

/// The binding that a component describes: SQL statements as output, and an outbox as input if one is configured.
pub(crate) fn binding(
    settings: &Settings<'_>,
    context: &ConnectorContext,
) -> Result<Binding, Issue> {
    let input = Outbox::open(settings, context)?.map(|outbox| Arc::new(outbox) as Arc<dyn Input>);
    Ok(Binding { output: Some(Arc::new(SqlBinding::open(settings, context)?)), input })
}
