//! `queryOptions` and `useCache`: how the instances of an app are asked for.

use super::{
    client::token_value,
    fields::{Fields, SettingsError},
};
use http::HeaderValue;
use outrigger_resources::spellings::url::query_value;
use std::time::Duration;

const KNOWN: &[&str] = &[
    "datacenter",
    "token",
    "filter",
    "nodeMeta",
    "allowStale",
    "requireConsistent",
    "useCache",
    "maxAge",
    "staleIfError",
    "waitTime",
];

/// How long a blocking query waits. This also bounds how long a dead connection goes unnoticed.
const WAIT_DEFAULT: Duration = Duration::from_secs(60);
const WAIT_MIN: Duration = Duration::from_secs(1);
/// Less than the time for which a watched result is valid.
const WAIT_MAX: Duration = Duration::from_secs(240);

#[derive(Debug)]
pub(crate) struct QuerySettings {
    /// The meta key with the port of a runtime.
    pub(crate) port_key: String,
    /// The parameters of every lookup, each as `name` or `name=value`.
    pub(crate) parameters: Vec<String>,
    /// The token for lookups, if it is not the client's.
    pub(crate) token: Option<HeaderValue>,
    /// Whether the agent may respond from its cache.
    pub(crate) uses_agent_cache: bool,
    /// The directives of `Cache-Control` for that cache.
    pub(crate) cache_control: Vec<String>,
    /// How long a blocking query waits; `None` if apps are only polled.
    pub(crate) wait: Option<Duration>,
}

impl QuerySettings {
    /// Reads the settings from the `top` mapping. Two of them have their default in `client`.
    pub(super) fn read(
        top: &mut Fields,
        client: &mut Fields,
        port_key: &str,
        ignored: &mut Vec<String>,
    ) -> Result<Self, SettingsError> {
        let has_options = top.has("queryOptions");
        let mut options = top.section("queryOptions", KNOWN, ignored)?;

        let mut parameters = Vec::new();
        if let Some(datacenter) = options.text("datacenter")?.or(client.text("datacenter")?) {
            parameters.push(format!("dc={}", query_value(&datacenter)));
        }
        if let Some(filter) = options.text("filter")? {
            parameters.push(format!("filter={}", query_value(&filter)));
        }
        for (key, value) in options.pairs("nodeMeta")? {
            parameters.push(format!("node-meta={}", query_value(&format!("{key}:{value}"))));
        }

        let is_consistent = options.switch("requireConsistent")?;
        match (options.switch("allowStale")?, is_consistent) {
            (true, true) => {
                return Err(options.invalid("allowStale", "not be combined with requireConsistent"));
            }
            (true, false) => parameters.push("stale".to_owned()),
            (false, true) => parameters.push("consistent".to_owned()),
            (false, false) => {}
        }

        // As in Dapr, the agent's cache is the default only while there are no options at all.
        let uses_agent_cache = !has_options || (options.switch("useCache")? && !is_consistent);
        let mut cache_control = Vec::new();
        for (name, directive) in [("maxAge", "max-age"), ("staleIfError", "stale-if-error")] {
            if let Some(time) = options.duration(name)? {
                cache_control.push(format!("{directive}={}", time.as_secs()));
            }
        }

        let wait = options.duration("waitTime")?.or(client.duration("waitTime")?);
        let wait = wait.unwrap_or(WAIT_DEFAULT).clamp(WAIT_MIN, WAIT_MAX);
        let token = options.text("token")?.map(|text| token_value("queryOptions.token", &text));
        Ok(Self {
            port_key: port_key.to_owned(),
            parameters,
            token: token.transpose()?,
            uses_agent_cache,
            cache_control,
            wait: top.switch("useCache")?.then_some(wait),
        })
    }
}
