//! Tokens and actions, as the API shows them.

use outrigger_server::{
    http::{query::Parameter, route::Role},
    parameters,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The request for a token.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewToken {
    /// Whose it is. The audit trail shows this name, and several tokens may have it.
    pub name: String,
    /// What it allows.
    pub role: Role,
    /// How long it lasts, such as `12h` or `90d`.
    pub lifetime: String,
}

/// A token.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ShownToken {
    /// Whose it is.
    pub name: String,
    /// What it allows.
    pub role: Role,
    /// When it was made.
    pub created: String,
    /// When it expires.
    pub expires: String,
    /// The token itself; only when it is made.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
}

/// The tokens of a store.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct TokenList {
    /// By name.
    pub tokens: Vec<ShownToken>,
}

parameters! {
    /// A page of the audit trail.
    AuditQuery {
        /// The `next` of the page before.
        before: Parameter<u64> = "before",
    }
}

/// Up to 100 actions.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct AuditPage {
    /// The newest first.
    pub actions: Vec<ShownAction>,
    /// The value of `before` for earlier ones, if there are any.
    pub next: Option<u64>,
}

/// Something that an operator has done.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ShownAction {
    /// When.
    pub time: String,
    /// The name of the token.
    pub name: String,
    /// The app whose runtime did it.
    pub app: String,
    /// The name of the route.
    pub operation: String,
    /// Its method, path and query. Bodies are not kept.
    pub request: String,
    /// The status of the response; null if it is not known.
    pub status: Option<u32>,
}
