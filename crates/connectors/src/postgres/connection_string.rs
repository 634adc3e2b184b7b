//! Reads a connection string in the forms of libpq, and makes the configuration of the driver from it.

use super::tls::{self, Check, Files, TlsError};
use crate::CONNECT_WITHIN;
use percent_encoding::percent_decode_str;
use rustls::ClientConfig;
use std::{collections::BTreeMap, time::Duration};
use tokio_postgres::Config;

/// The longest time that a host may leave packets unanswered.
const SILENCE_MAX: Duration = Duration::from_secs(30);
const UNKNOWN_FORM: &str = "it is neither a URL (postgres://user@host/database) nor a list with spaces, such as host=a user=b";
/// Keys of a connection string that the driver itself reads.
const DRIVER_KEYS: [&str; 15] = [
    "application_name",
    "channel_binding",
    "connect_timeout",
    "dbname",
    "host",
    "hostaddr",
    "keepalives",
    "keepalives_idle",
    "keepalives_interval",
    "keepalives_retries",
    "load_balance_hosts",
    "options",
    "password",
    "port",
    "target_session_attrs",
];
/// Keys of other drivers, which are ignored. A key in neither list is a session setting, such as `search_path`.
const IGNORED_KEYS: [&str; 21] = [
    "default_query_exec_mode",
    "description_cache_capacity",
    "fallback_application_name",
    "gssdelegation",
    "gssencmode",
    "gsslib",
    "krbspn",
    "krbsrvname",
    "passfile",
    "pool_health_check_period",
    "pool_max_conn_idle_time",
    "pool_max_conn_lifetime",
    "pool_max_conn_lifetime_jitter",
    "pool_max_conns",
    "pool_min_conns",
    "pool_min_idle_conns",
    "pool_ping_timeout",
    "sslcompression",
    "sslnegotiation",
    "sslsni",
    "statement_cache_capacity",
];

/// Why a connection string cannot be used. The text never contains the password.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConnectionStringError {
    /// It has neither of the forms of libpq.
    #[error("{UNKNOWN_FORM}")]
    UnknownForm,
    /// Its `sslmode` is none of libpq's.
    #[error("sslmode is disable, prefer, require, verify-ca or verify-full")]
    SslMode,
    /// The driver refuses a value.
    #[error("{}", reason(.0))]
    Value(tokio_postgres::Error),
    /// Its settings or files for TLS cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
}

/// The driver's configuration: its own keys, and all others as session settings.
pub(super) fn driver(
    params: &mut BTreeMap<String, String>,
) -> Result<(Config, ClientConfig), ConnectionStringError> {
    let files = Files {
        authorities: params.remove("sslrootcert"),
        certificate: params.remove("sslcert"),
        key: params.remove("sslkey"),
    };
    let mode = params.remove("sslmode").unwrap_or_default().to_ascii_lowercase();
    let (mode, check) = match (&*mode, &files.authorities) {
        ("disable", _) => ("disable", Check::Nothing),
        // Anybody can get a certificate from one of the system's authorities, so only the name proves anything.
        ("" | "allow" | "prefer" | "require" | "verify-ca", Some(named))
            if named == tls::SYSTEM =>
        {
            ("require", Check::Name)
        }
        ("" | "allow" | "prefer", named) => {
            if named.is_some() {
                tracing::warn!(
                    target: "outrigger_connectors::postgres::target", "sslrootcert has no effect: the server's certificate is verified only with sslmode=verify-full, verify-ca or require"
                );
            }
            ("prefer", Check::Nothing)
        }
        ("require", None) => ("require", Check::Nothing),
        ("require" | "verify-ca", _) => ("require", Check::Authority),
        ("verify-full", _) => ("require", Check::Name),
        _ => return Err(ConnectionStringError::SslMode),
    };

    let [min, max] =
        ["min", "max"].map(|end| params.remove(&format!("ssl_{end}_protocol_version")));
    let versions = tls::versions(min.as_deref(), max.as_deref())?;
    if let Some(wanted) = params.get_mut("target_session_attrs") {
        // The driver tells servers apart only by whether they accept writes.
        let equivalents =
            [("primary", "read-write"), ("standby", "read-only"), ("prefer-standby", "any")];
        if let Some((_, nearest)) = equivalents.iter().find(|(name, _)| name == wanted) {
            *wanted = (*nearest).to_owned();
        }
    }

    if !params.contains_key("hostaddr") {
        params.entry("host".to_owned()).or_insert_with(|| "localhost".to_owned());
    }

    let mut text = format!("sslmode={mode}");
    let mut session = params.get("options").cloned().unwrap_or_default();
    for (key, value) in params.iter() {
        let is_for_driver = DRIVER_KEYS.contains(&&**key) || key == "user";
        if is_for_driver && key != "options" {
            text.push_str(&format!(" {key}='{}'", value.replace('\\', r"\\").replace('\'', r"\'")));
        } else if !is_for_driver && !IGNORED_KEYS.contains(&&**key) {
            let value = value.replace('\\', r"\\").replace(' ', r"\ ");
            session.push_str(&format!(" -c {key}={value}"));
        }
    }

    // The driver's error may quote an invalid value, but never the password, since every password is valid.
    let mut config: Config = text.parse().map_err(ConnectionStringError::Value)?;
    if !session.trim().is_empty() {
        config.options(session.trim());
    }
    if config.get_password().is_none()
        && let Ok(password) = std::env::var("PGPASSWORD")
    {
        config.password(password);
    }

    if config.get_application_name().is_none() {
        config.application_name("outrigger");
    }
    if config.get_connect_timeout().is_none() {
        config.connect_timeout(CONNECT_WITHIN);
    }

    // These two detect a host that has vanished, between calls and during one.
    if !params.contains_key("keepalives_idle") {
        config.keepalives_idle(SILENCE_MAX);
    }
    config.tcp_user_timeout(config.get_keepalives_idle().saturating_mul(2).min(SILENCE_MAX));
    Ok((config, tls::config(check, &files, &versions)?))
}

fn reason(error: &tokio_postgres::Error) -> String {
    std::error::Error::source(error).map_or_else(|| error.to_string(), ToString::to_string)
}

pub(super) fn place(params: &BTreeMap<String, String>) -> String {
    let params = |key: &str| params.get(key).map(String::as_str).unwrap_or_default();
    let hosts = if params("host").is_empty() { params("hostaddr") } else { params("host") };
    let mut ports = params("port").split(',');
    let mut port = "5432";
    let written = hosts.split(',').map(|host| {
        port = ports.next().filter(|port| !port.is_empty()).unwrap_or(port);
        if host.starts_with('/') { host.to_owned() } else { format!("{host}:{port}") }
    });
    written.collect::<Vec<_>>().join(", ")
}

/// The keys and values of a connection string in either form.
pub(super) fn pairs(text: &str) -> Result<BTreeMap<String, String>, ConnectionStringError> {
    let text = text.trim();
    let url = text.strip_prefix("postgres://").or_else(|| text.strip_prefix("postgresql://"));
    let entries = match url {
        Some(url) => from_url(url),
        None => from_words(text)?,
    };
    let filled = entries.into_iter().filter(|(_, value)| !value.is_empty());

    // Accept `database`, the name of the component setting, for `dbname`.
    let names = filled.map(|(key, value)| match key.to_ascii_lowercase().as_str() {
        "database" => ("dbname".to_owned(), value),
        // The driver has another name for it than libpq.
        "keepalives_count" => ("keepalives_retries".to_owned(), value),
        key => (key.to_owned(), value),
    });
    Ok(names.collect())
}

/// `user:password@host:port,host:port/database?key=value`, without the scheme.
fn from_url(url: &str) -> Vec<(String, String)> {
    let plain = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
    let (rest, query) = url.split_once('?').unwrap_or((url, ""));
    let (userinfo, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
    let (hosts, database) = rest.split_once('/').unwrap_or((rest, ""));
    let (user, password) = userinfo.split_once(':').unwrap_or((userinfo, ""));
    let mut names = Vec::new();
    let mut ports = Vec::new();
    for host in hosts.split(',') {
        // IPv6 addresses stand in brackets, since they have colons of their own.
        let end = host.rfind(']').map_or(0, |end| end + 1);
        let (name, port) = match host[end..].split_once(':') {
            Some((name, port)) => (&host[..end + name.len()], port),
            None => (host, "5432"),
        };
        names.push(plain(name.trim_matches(['[', ']'])));
        ports.push(port.to_owned());
    }

    let mut entries = vec![
        ("user".to_owned(), plain(user)),
        ("password".to_owned(), plain(password)),
        ("dbname".to_owned(), plain(database)),
    ];
    if names.iter().any(|name| !name.is_empty()) {
        entries.push(("host".to_owned(), names.join(",")));
        entries.push(("port".to_owned(), ports.join(",")));
    }
    let pairs = query.split('&').filter_map(|pair| pair.split_once('='));
    entries.extend(pairs.map(|(key, value)| (plain(key), plain(value))));
    entries
}

/// `key=value key='another value'`, with `\` before a quote or a backslash.
fn from_words(text: &str) -> Result<Vec<(String, String)>, ConnectionStringError> {
    let mut entries = Vec::new();
    let mut rest = text.trim_start();
    while !rest.is_empty() {
        let (key, after) = rest.split_once('=').ok_or(ConnectionStringError::UnknownForm)?;
        let key = key.trim();
        let after = after.trim_start();
        let quoted = after.starts_with('\'');
        let mut value = String::new();
        let mut escaped = false;
        let mut end = after.len();
        for (at, letter) in after.char_indices().skip(usize::from(quoted)) {
            match letter {
                _ if escaped => escaped = false,
                '\\' => {
                    escaped = true;
                    continue;
                }
                '\'' if quoted => {
                    end = at + 1;
                    break;
                }
                _ if !quoted && letter.is_whitespace() => {
                    end = at;
                    break;
                }
                _ => {}
            }
            value.push(letter);
        }

        // In the forms of JDBC and .NET, the password would pass for a part of a name, and be printed with it.
        let is_url = key.contains([':', '/']);
        let has_further_pairs =
            value.split_once(';').is_some_and(|(_, further)| further.contains('='));
        if is_url || has_further_pairs && !key.eq_ignore_ascii_case("password") {
            return Err(ConnectionStringError::UnknownForm);
        }
        entries.push((key.to_owned(), value));
        rest = after[end..].trim_start();
    }
    Ok(entries)
}

#[cfg(test)]
mod tests {
    use super::{driver, pairs, place};
    use std::time::Duration;
    use tokio_postgres::config::{Host, SslMode, TargetSessionAttrs};

    #[test]
    fn url_and_key_value_forms_are_equivalent() {
        for text in [
            "postgres://me:p%40ss%20w@db:6432/shop?sslmode=disable&search_path=app",
            r"host=db port=6432 user=me password='p@ss w' dbname=shop sslmode=disable search_path=app",
            " host = db  database=shop port=6432 user=me password=p@ss\\ w sslmode=disable search_path=app ",
        ] {
            let mut params = pairs(text).unwrap();
            let (config, _) = driver(&mut params).unwrap();
            assert_eq!(config.get_hosts(), [Host::Tcp("db".to_owned())], "{text}");
            assert_eq!((config.get_user(), config.get_dbname()), (Some("me"), Some("shop")));
            assert_eq!(config.get_password(), Some(&b"p@ss w"[..]), "{text}");
            assert_eq!(
                (config.get_ports(), config.get_ssl_mode()),
                (&[6432][..], SslMode::Disable)
            );
            assert_eq!(config.get_options(), Some("-c search_path=app"));
            assert_eq!(config.get_connect_timeout(), Some(&Duration::from_secs(5)));
            assert_eq!(place(&params), "db:6432");
        }
    }

    #[test]
    fn several_hosts_sockets_and_defaults_are_parsed() {
        let mut params =
            pairs("postgresql://a:1,[::1]:2,c/x?target_session_attrs=primary").unwrap();
        let (config, _) = driver(&mut params).unwrap();
        assert_eq!(config.get_target_session_attrs(), TargetSessionAttrs::ReadWrite);
        assert_eq!((config.get_hosts().len(), config.get_ports()), (3, &[1, 2, 5432][..]));
        assert_eq!(place(&params), "a:1, ::1:2, c:5432");

        let mut params =
            pairs("user=postgres pool_max_conns=3 ssl_min_protocol_version=TLSv1.3").unwrap();
        let (config, _) = driver(&mut params).unwrap();
        assert_eq!((place(&params).as_str(), config.get_options()), ("localhost:5432", None));
        let mut params = pairs("postgres://me@%2Fvar%2Frun%2Fpostgresql/x").unwrap();
        driver(&mut params).unwrap();
        assert_eq!(place(&params), "/var/run/postgresql");
    }

    #[test]
    fn keys_of_libpq_and_pgx_are_not_sent_to_the_server() {
        let text = "host=a keepalives_count=3 sslnegotiation=direct sslcompression=0 pool_min_idle_conns=1";
        let (config, _) = driver(&mut pairs(text).unwrap()).unwrap();
        assert_eq!((config.get_keepalives_retries(), config.get_options()), (Some(3), None));
    }

    #[test]
    fn the_forms_of_other_drivers_are_refused() {
        for text in [
            "Host=db;Port=5432;Username=me;Password=secret",
            "Server=db;Database=shop;User Id=me;Password=secret;",
            "jdbc:postgresql://db/shop?user=me&password=secret",
        ] {
            assert_eq!(pairs(text).unwrap_err().to_string(), super::UNKNOWN_FORM);
        }
        assert_eq!(pairs("host=db password=a;b=c").unwrap()["password"], "a;b=c");
    }

    #[test]
    fn errors_leave_out_the_password() {
        assert!(pairs("localhost").unwrap_err().to_string().contains("postgres://"));
        for (text, expected) in [
            ("host=a password=secret sslmode=on", "verify-full"),
            ("host=a password=secret port=x", "port"),
            ("host=a password=secret ssl_max_protocol_version=TLSv1.1", "TLSv1.2"),
            ("host=a password=secret sslmode=verify-full sslrootcert=/none.pem", "/none.pem"),
        ] {
            let why = driver(&mut pairs(text).unwrap()).err().unwrap().to_string();
            assert!(why.contains(expected) && !why.contains("secret"), "{why}");
        }
    }
}
