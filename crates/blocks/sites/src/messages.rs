//! The requests and responses about sites.

use outrigger_resources::json::Json;
use outrigger_server::{http::query::Parameter, parameters};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

parameters! {
    /// Which members are read.
    MemberQuery {
        /// The `next` of the page before.
        after: Parameter = "after",
    }
}

parameters! {
    /// Which conflicts are read.
    ConflictQuery {
        /// The `next` of the page before.
        after: Parameter = "after",
    }
}

/// One site of a replicated store.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SiteStatus {
    /// Its name.
    pub site: String,
    /// The only site that takes writes, as far as this one knows; null if all do.
    pub writer: Option<String>,
    /// The peer whose data it is copying.
    pub catching_up_with: Option<String>,
    /// How many conflicts it has seen.
    pub conflicts: u64,
    /// The other sites.
    pub peers: Vec<PeerStatus>,
}

/// Another site.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "SitePeer")]
pub struct PeerStatus {
    /// Its name.
    pub site: String,
    /// Whether writes have been able to pass both ways in the last ten seconds.
    pub connected: bool,
    /// When they last could.
    pub last_contact: Option<String>,
    /// Whether it has acknowledged all that this site has.
    pub up_to_date: bool,
    /// The age of the oldest write that it has not. Acknowledgements take up to two seconds.
    pub lag_ms: u64,
    /// Why it is not connected.
    pub cause: Option<String>,
}

/// One value of a key, and where it was written.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SiteVersion {
    /// The site.
    pub site: String,
    /// The time, by its clock.
    pub written_at: String,
    /// The value: JSON, or else text; null if it is neither. A conflict has neither this nor `base64` above 64 KiB.
    pub value: Option<Json>,
    /// Its bytes in Base64, if `value` does not have it as JSON.
    pub base64: Option<String>,
}

/// Writes of one key that did not see each other.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SiteConflict {
    /// The key.
    pub key: String,
    /// The field, if it is the key of a map.
    pub field: Option<String>,
    /// The site that reports it.
    pub seen_by: String,
    /// When the second of them arrived there.
    pub seen_at: String,
    /// The latest first. Reads return that one.
    pub versions: Vec<SiteVersion>,
}

/// The latest conflicts of the app's keys.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct SiteConflicts {
    /// Up to 100, the newest first.
    pub conflicts: Vec<SiteConflict>,
    /// The `after` of the page with earlier ones; null on the last.
    #[serde(default)]
    pub next: Option<String>,
}

/// The values of a key that no write has replaced.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Siblings {
    /// The etag with which a save replaces them all; null if there is none.
    pub etag: Option<String>,
    /// The latest first. Equal values count as one.
    pub siblings: Vec<SiteVersion>,
}

/// A request to become the writer.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Promotion {
    /// Whether the old writer is not waited for.
    #[serde(default)]
    pub force: bool,
}

/// A promotion that is done.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Promoted {
    /// This site.
    pub writer: String,
    /// The writer before.
    pub previous: String,
}

/// A request to delete a site's data.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SiteReset {
    /// The name of this site, so that no other is reset by mistake.
    pub site: String,
}

/// A page of a set.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct SetPage {
    /// Up to 1,000 members, in order.
    pub members: Vec<String>,
    /// The `after` of the next page; null on the last.
    pub next: Option<String>,
}

/// A page of a map.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct MapPage {
    /// Up to 1,000 fields.
    pub fields: BTreeMap<String, Json>,
    /// The `after` of the next page; null on the last.
    pub next: Option<String>,
}
