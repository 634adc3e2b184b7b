//! The requests and responses of transactions.

use crate::{Decision, Transaction};
use outrigger_kernel::Wall;
use outrigger_resources::json::Json;
use outrigger_server::clock::rfc3339;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A request for a transaction.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TransactionRequest {
    /// Up to 100 letters, digits and `-_.:`. A request with a known id gets the first one's outcome. By default it follows from
    /// the header `Idempotency-Key`, or is new.
    pub id: Option<String>,
    /// How long each phase may take, such as `10s`; by default 30 seconds.
    pub timeout: Option<String>,
    /// Up to 32.
    pub participants: Vec<NewParticipant>,
}

/// A participant: `app`, `path` and `data`; or `binding` and `statements`.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewParticipant {
    /// The id of an app, or the name of an HTTP endpoint.
    pub app: Option<String>,
    /// The path below which it has `prepare`, `commit` and `abort`.
    pub path: Option<String>,
    /// What it is to prepare.
    pub data: Option<Json>,
    /// The name of a PostgreSQL binding.
    pub binding: Option<String>,
    /// What it runs, in order.
    pub statements: Option<Vec<SqlStatement>>,
}

/// One SQL statement.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct SqlStatement {
    /// Its text, with `$1`, `$2` and so on.
    pub sql: String,
    /// The values of these.
    #[serde(default)]
    pub params: Vec<Json>,
    /// The transaction is aborted unless it affects this many rows.
    pub rows_affected: Option<u64>,
}

/// A transaction.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ShownTransaction {
    /// Its id.
    pub id: String,
    /// `preparing`, `committed` or `aborted`.
    pub status: String,
    /// When it began.
    pub began_at: String,
    /// Why it was aborted.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// The participants that are not known to have the decision.
    pub in_doubt: Vec<InDoubt>,
    /// Whether an operator has given these up, so that they are no longer told.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub forgotten: bool,
}

/// A participant that may still be prepared.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct InDoubt {
    /// The app or binding.
    pub name: String,
    /// The name under which it is prepared.
    pub branch: String,
    /// Why it could not be told.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub error: String,
}

/// The transactions that are not settled.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct TransactionList {
    /// A thousand at most, the oldest first.
    pub transactions: Vec<ShownTransaction>,
}

impl From<Transaction> for ShownTransaction {
    fn from(record: Transaction) -> Self {
        let status = match record.decision() {
            Decision::Undecided => "preparing",
            Decision::Commit => "committed",
            Decision::Abort => "aborted",
        };
        let open = record.parties.iter().enumerate().filter(|(_, party)| !party.is_settled);
        let in_doubt = open.map(|(at, party)| InDoubt {
            name: party.name.clone(),
            branch: record.branch(at),
            error: party.error.clone(),
        });
        let in_doubt = in_doubt.collect();
        let began_at = rfc3339(Wall(record.began_ms));
        let Transaction { id, reason, is_forgotten: forgotten, .. } = record;
        Self { id, status: status.to_owned(), began_at, reason, in_doubt, forgotten }
    }
}
