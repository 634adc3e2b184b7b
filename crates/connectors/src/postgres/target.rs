//! The connection settings of a PostgreSQL component.
//!
//! A connection string is a URL or a list of `key=value`; separate entries, such as `host`, override it.

use super::{
    connection_string::{driver, pairs, place},
    hosts::Hosts,
};
use outrigger_resources::{Issue, Settings, spellings};
use rustls::ClientConfig;
use std::time::Duration;
use tokio_postgres::Config;

/// Default statement timeout.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// Default idle timeout of a connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// Default pool size.
const CONNECTIONS: i64 = 8;
/// Upper bound of all durations.
const TIME_MAX: Duration = Duration::from_secs(24 * 3_600);

/// The addresses and credentials of a server, or of several of which one is used.
#[derive(Clone)]
pub(super) struct PostgresTarget {
    pub(super) config: Config,
    pub(super) hosts: Hosts,
    pub(super) tls: ClientConfig,
    /// The addresses, for messages.
    pub(super) place: String,
    /// See [`ConnectorContext::origin`](crate::ConnectorContext::origin).
    pub(super) origin: String,
    pub(super) user: String,
    pub(super) database: String,
    pub(super) connections: usize,
    pub(super) idle: Duration,
    pub(super) request_timeout: Duration,
    /// Whether statements are prepared once for each connection. Some proxies use another server connection for each
    /// transaction, which lacks the prepared statements.
    pub(super) prepares: bool,
}

impl PostgresTarget {
    /// Reads the settings that all PostgreSQL components have in common.
    pub(super) fn read(settings: &Settings<'_>, origin: String) -> Result<Self, Issue> {
        let named = settings.text("connectionString").map(|text| ("connectionString", text));
        let named = named.or_else(|| settings.text("url").map(|text| ("url", text)));
        let (name, text) = named.unwrap_or(("connectionString", ""));
        let mut params = pairs(text).map_err(|why| settings.unusable(name, &why.to_string()))?;
        for (setting, key) in [
            ("host", "host"),
            ("hostaddr", "hostaddr"),
            ("port", "port"),
            ("database", "dbname"),
            ("user", "user"),
            ("password", "password"),
            ("sslRootCert", "sslrootcert"),
        ] {
            if let Some(value) = settings.text(setting) {
                params.insert(key.to_owned(), value.to_owned());
            }
        }

        if params.is_empty() {
            settings.required("connectionString")?;
        }

        let mode =
            settings.text("queryExecMode").or(params.get("default_query_exec_mode").map(|s| &**s));
        let prepares = match mode {
            None | Some("cache_statement") => true,
            Some("cache_describe" | "describe_exec" | "exec" | "simple_protocol") => false,
            Some(_) => {
                let wanted =
                    "cache_statement, cache_describe, describe_exec, exec or simple_protocol";
                return Err(settings.malformed("queryExecMode", wanted));
            }
        };

        let in_string = params.get("pool_max_conns").and_then(|count| count.parse().ok());
        let connections = settings.integer("maxConns", 0..=1_000)?.filter(|count| *count > 0);
        let connections = connections.or(in_string).unwrap_or(CONNECTIONS);
        let all_params = params.clone();
        let (config, tls) =
            driver(&mut params).map_err(|why| settings.unusable(name, &why.to_string()))?;
        Ok(Self {
            hosts: Hosts::of(&config, &all_params)
                .map_err(|why| settings.unusable(name, &why.to_string()))?,
            place: place(&params),
            origin,
            user: config.get_user().unwrap_or_default().to_owned(),
            database: config.get_dbname().or(config.get_user()).unwrap_or_default().to_owned(),
            config,
            tls,
            connections: usize::try_from(connections).unwrap_or(1).clamp(1, 1_000),
            idle: time(settings, &["connectionMaxIdleTime", "connMaxIdleTime"])?
                .unwrap_or(IDLE_TIMEOUT),
            request_timeout: match time(settings, &["timeout", "timeoutInSeconds"])? {
                Some(short) if short < Duration::from_secs(1) => {
                    return Err(settings.malformed("timeout", "a second or more"));
                }
                timeout => timeout.unwrap_or(REQUEST_TIMEOUT),
            },
            prepares,
        })
    }
}

/// The duration under the first of `names` that is set; a bare number counts seconds.
pub(super) fn time(
    settings: &Settings<'_>,
    names: &[&'static str],
) -> Result<Option<Duration>, Issue> {
    for name in names {
        let Some(text) = settings.text(name) else { continue };
        let time = spellings::duration_or(text, Duration::from_secs(1)).ok();
        let time = time.filter(|time| *time <= TIME_MAX);
        return time
            .map(Some)
            .ok_or_else(|| settings.malformed(name, "a time such as 30s, up to 24h"));
    }
    Ok(None)
}
