//! The requests and responses about API keys.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A key to create.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase", default)]
pub struct NewApiKey {
    /// Who has it, for apps and limits; its name by default.
    pub subject: Option<String>,
    /// The claim `roles` of its requests.
    pub roles: Vec<String>,
    /// For how long it is valid, such as `90d`; for ever by default.
    pub lifetime: Option<String>,
}

/// A key.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ApiKey {
    /// Its name.
    pub name: String,
    /// Who has it.
    pub subject: String,
    /// Its roles.
    pub roles: Vec<String>,
    /// When it was created.
    pub created_at: String,
    /// When it stops being valid.
    pub expires_at: Option<String>,
    /// The secret. Only the response to its creation has it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
}

/// The keys of a namespace.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct ApiKeys {
    /// In the order of their names.
    pub keys: Vec<ApiKey>,
}
