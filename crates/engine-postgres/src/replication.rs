//! Replication status of the database: what a failover can lose, and what past failovers have lost.

use crate::{
    Connect, OpenError, connection,
    schema::{self, Parameter, signed, unsigned},
};
use outrigger_kernel::World;
use std::ops::Range;
use tokio_postgres::{Client, Error, types::Type};

/// Whether commits reach a standby before they are acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standby {
    /// A synchronous standby is connected.
    Synchronous,
    /// The server does not wait for a standby.
    NotRequired,
    /// The server waits for a standby, and none is connected.
    Disconnected,
}

impl Standby {
    /// The consequence and the remedy; `None` for a synchronous standby.
    #[must_use]
    pub fn warning(self) -> Option<&'static str> {
        match self {
            Self::Synchronous => None,
            Self::NotRequired => Some(
                "PostgreSQL has no synchronous standby, so a failover can lose acknowledged commits; \
                 set synchronous_standby_names and synchronous_commit = on",
            ),
            Self::Disconnected => Some(
                "the synchronous standby of PostgreSQL is not connected, so commits wait; \
                 start it, or change synchronous_standby_names",
            ),
        }
    }

    pub(crate) async fn of(client: &Client) -> Result<Self, Error> {
        let row = client.query_typed_one(schema::STANDBY, &[]).await?;
        Ok(match (row.get(0), row.get(1)) {
            (false, _) => Self::NotRequired,
            (true, true) => Self::Synchronous,
            (true, false) => Self::Disconnected,
        })
    }
}

/// The replication state of a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Replication {
    /// Whether the database has a synchronous standby.
    pub standby: Standby,
    /// Acknowledged commits that the database has lost in the last seven days.
    pub lost_commits: u64,
    /// Whether it has failed over in that time while its holder changed, so that more may be lost.
    pub may_have_lost: bool,
}

impl Replication {
    /// Queries the server. Read-only, and works while a runtime holds the database.
    ///
    /// # Errors
    /// If the server is unreachable, or returns an error.
    pub async fn read(connect: &Connect, world: &dyn World) -> Result<Self, OpenError> {
        let client = connection::open(connect, world).await?;
        let mut lost_commits = 0;
        let mut may_have_lost = false;
        if schema::has_table(&client, "outrigger_loss").await? {
            let row = client.query_typed_one(schema::LOST, &[]).await?;
            lost_commits = unsigned(row.get(0));
            may_have_lost = row.get(1);
        }
        Ok(Self { standby: Standby::of(&client).await?, lost_commits, may_have_lost })
    }
}

/// Logs and records that the database is at revision `found`, although `acknowledged` was committed.
pub(crate) async fn report_loss(client: &Client, found: u64, acknowledged: u64) {
    // The lost part may include the gap that an earlier loss left.
    let distance = acknowledged - found;
    let lost_commits =
        if distance < schema::REVISION_GAP { distance } else { distance % schema::GAP_UNIT };
    tracing::error!(
        lost_commits,
        "PostgreSQL has lost acknowledged commits, as after a failover to an asynchronous standby"
    );
    record(client, acknowledged, lost_commits).await;
}

/// Logs and records that a new holder has `found` the database at this revision, and on another timeline than the last one.
pub(crate) async fn report_failover(client: &Client, found: u64) {
    tracing::warn!(
        "PostgreSQL has failed over while no runtime held it; whether commits were lost is unknown"
    );
    record(client, found, 0).await;
}

/// On a holder that was replaced, and has `acknowledged` these revisions: reports those that its successor did not find.
pub(crate) async fn report_loss_to_successor(client: &Client, acknowledged: Range<u64>) {
    let values: [Parameter<'_>; 2] =
        [(&signed(acknowledged.start), Type::INT8), (&signed(acknowledged.end), Type::INT8)];
    // Without a failover there may be no table.
    if let Ok(row) = client.query_typed_one(schema::FOUND_AFTER_FAILOVER, &values).await
        && let Ok(found) = row.try_get(0)
    {
        report_loss(client, unsigned(found), acknowledged.end).await;
    }
}

async fn record(client: &Client, revision: u64, commits: u64) {
    if let Err(error) = client.batch_execute(&schema::record_loss(revision, commits)).await {
        tracing::warn!(
            error = connection::message_of(&error),
            "the loss is not recorded in the database"
        );
    }
}
