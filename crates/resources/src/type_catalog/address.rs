//! Reading server addresses out of settings, whose forms differ from driver to driver.

use super::find;
use std::{fmt, net::IpAddr};

/// The address of a server.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HostPort {
    /// A name or an address; IPv6 without brackets.
    pub host: String,
    /// The port.
    pub port: u16,
}

impl HostPort {
    /// Whether this names the local machine. Names other than `localhost` are not looked up.
    #[must_use]
    pub fn is_loopback(&self) -> bool {
        let host = self.host.trim_end_matches('.').to_ascii_lowercase();
        match host.parse::<IpAddr>().map(|address| address.to_canonical()) {
            // Connecting to the unspecified address reaches this machine as well.
            Ok(address) => address.is_loopback() || address.is_unspecified(),
            Err(_) => host == "localhost" || host.ends_with(".localhost"),
        }
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

/// Settings that replace the host or the port of a PostgreSQL connection string, as the same parameters of its URL do. Of two
/// for the host, the first counts.
const HOST_OVERRIDES: [&str; 2] = ["hostaddr", "host"];
const PORT: &str = "port";
/// Redis's name for [`PORT`].
const REDIS_PORT: &str = "redisPort";

/// As [`addresses`](super::addresses), from settings that are resolved already; `setting` finds one by name, whatever its case.
#[must_use]
pub fn addresses_in(type_name: &str, setting: &dyn Fn(&str) -> Option<String>) -> Vec<HostPort> {
    let Some(component_type) = find(type_name) else { return Vec::new() };
    let is_redis = component_type.address_settings.contains(&"redisHost");
    let port = setting(if is_redis { REDIS_PORT } else { PORT });
    let port = port.and_then(|port| port.trim().parse().ok()).unwrap_or(component_type.port);
    let texts = || component_type.address_settings.iter().filter_map(|name| setting(name));
    let addresses = texts().map(|text| read(&text, port)).find(|addresses| !addresses.is_empty());
    let addresses = addresses.unwrap_or_default();
    if !component_type.name.contains(".postgres") {
        return addresses;
    }

    let url = texts().next().unwrap_or_default();
    let text_of = |name: &str| {
        let own = setting(name).filter(|value| !value.trim().is_empty());
        own.or_else(|| url_parameter(&url, name))
    };
    overridden(
        addresses,
        HOST_OVERRIDES.into_iter().find_map(text_of),
        text_of(PORT),
        component_type.port,
    )
}

/// The value of the parameter `name` in the query of `url`.
fn url_parameter(url: &str, name: &str) -> Option<String> {
    let (_, query) = url.split_once("://")?.1.split_once('?')?;
    let mut pairs = query.split('&').filter_map(|pair| pair.split_once('='));
    pairs.rfind(|(key, _)| *key == name).map(|(_, value)| value.to_owned())
}

/// `addresses` with other hosts, other ports, or both. Each is a list separated by commas.
fn overridden(
    addresses: Vec<HostPort>,
    hosts: Option<String>,
    ports: Option<String>,
    default_port: u16,
) -> Vec<HostPort> {
    if hosts.is_none() && ports.is_none() {
        return addresses;
    }
    let list =
        |part: fn(&HostPort) -> String| addresses.iter().map(part).collect::<Vec<_>>().join(",");
    let hosts = hosts.unwrap_or_else(|| list(|at| at.host.clone()));
    let ports = ports.unwrap_or_else(|| list(|at| at.port.to_string()));
    hosts_with_ports(&hosts, &ports, default_port)
}

/// All hosts in a text that is a host, a list of hosts, a URL, a list of URLs, or a connection string.
fn read(text: &str, port: u16) -> Vec<HostPort> {
    let text = text.trim();
    // MySQL's form: user:password@tcp(host:port)/database.
    if let Some((_, inside)) = text.split_once("@tcp(") {
        return parse_host_port(inside.split(')').next().unwrap_or_default(), port)
            .into_iter()
            .collect();
    }

    let pairs = !text.contains("://") && text.contains('=');
    if pairs {
        return key_values(text, port);
    }
    let port_of = |item: &str| match item.trim().split_once("://") {
        Some(("https", _)) => 443,
        Some(("http", _)) => 80,
        _ => port,
    };
    text.split(',').filter_map(|item| parse_host_port(authority(item), port_of(item))).collect()
}

/// `host=a port=1` (PostgreSQL) and `Server=a,1;Database=b` (SQL Server).
fn key_values(text: &str, default_port: u16) -> Vec<HostPort> {
    let mut hosts = "";
    let mut ports = "";
    // SQL Server separates by semicolons and allows blanks in its keys; PostgreSQL separates by blanks.
    let separator: fn(char) -> bool =
        if text.contains(';') { |c| c == ';' } else { char::is_whitespace };
    for (key, value) in text.split(separator).filter_map(|pair| pair.split_once('=')) {
        let value = value.trim().trim_matches(['\'', '"']);
        match key.trim().to_ascii_lowercase().as_str() {
            "host" | "hostaddr" | "server" | "data source" | "addr" | "address" => hosts = value,
            "port" => ports = value,
            _ => {}
        }
    }

    let hosts = hosts.strip_prefix("tcp:").unwrap_or(hosts);
    // SQL Server writes host,port; a host name is never digits alone.
    if let Some((host, number)) = hosts.split_once(',')
        && let Ok(port) = number.trim().parse()
    {
        return parse_host_port(host.trim(), port).into_iter().collect();
    }
    hosts_with_ports(hosts, ports, default_port)
}

/// Pairs two lists that are separated by commas. A single port is that of all hosts.
fn hosts_with_ports(hosts: &str, ports: &str, default_port: u16) -> Vec<HostPort> {
    let ports = ports.split(',').map(|port| port.trim().parse().unwrap_or(default_port)).cycle();
    hosts
        .split(',')
        .zip(ports)
        .filter_map(|(host, port)| parse_host_port(host.trim(), port))
        .collect()
}

/// The part of a URL between the scheme with its credentials, and the path.
fn authority(url: &str) -> &str {
    let url = url.trim();
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    let end = rest.find(['/', '?', '#']).unwrap_or(rest.len());
    let authority = &rest[..end];
    authority.rsplit_once('@').map_or(authority, |(_, host)| host)
}

/// Parses `host`, `host:port`, `[v6]`, `[v6]:port` or a bare IPv6 address.
fn parse_host_port(text: &str, default_port: u16) -> Option<HostPort> {
    let (host, port) = match text.strip_prefix('[') {
        Some(rest) => {
            let (host, after) = rest.split_once(']')?;
            (host, after.strip_prefix(':'))
        }
        None if text.matches(':').count() > 1 => (text, None),
        None => text.split_once(':').map_or((text, None), |(host, port)| (host, Some(port))),
    };
    let port = match port {
        Some(port) => port.parse().ok()?,
        None => default_port,
    };

    // A path is a Unix socket, braces are templates: neither is a host.
    let sensible = !host.is_empty() && !host.contains(['/', '{', '}', ' ', '=', '$']);
    (sensible && port > 0).then(|| HostPort { host: host.to_owned(), port })
}

#[cfg(test)]
mod tests {
    use super::{HostPort, addresses_in, read};

    #[test]
    fn forms_of_addresses() {
        for (text, expected) in [
            ("localhost:6379", "localhost:6379"),
            ("localhost", "localhost:1"),
            ("a:1, b:2 ,c", "a:1 b:2 c:1"),
            ("redis://user:p@ss@h:7/0", "h:7"),
            ("http://a:2379,http://b:2379/", "a:2379 b:2379"),
            ("https://vault.example.com/x", "vault.example.com:443"),
            ("postgres://u:p@h1:5,h2:6/db?sslmode=off", "h1:5 h2:6"),
            ("host=localhost user=postgres port=5432 dbname=x", "localhost:5432"),
            ("host=a,b,c port=5,,7", "a:5 b:1 c:7"),
            ("host=a,b port=5", "a:5 b:5"),
            ("host=/var/run/postgresql user=x", ""),
            ("Server=tcp:db.example,1433;Database=x", "db.example:1433"),
            ("Server=localhost;Initial Catalog=x;", "localhost:1"),
            ("root:secret@tcp(127.0.0.1:3306)/db?x=y", "127.0.0.1:3306"),
            ("mongodb://u:p@[::1]:27017/x", "[::1]:27017"),
            ("::1", "[::1]:1"),
            ("{env}:1", ""),
            ("h:notaport", ""),
            ("h:99999", ""),
            ("", ""),
        ] {
            let found = read(text, 1);
            let shown: Vec<String> = found.iter().map(HostPort::to_string).collect();
            assert_eq!(shown.join(" "), expected, "{text}");
        }
    }

    /// `run` uses the embedded store if nothing listens at these addresses, so they must be the ones that the connector uses.
    #[test]
    fn settings_and_parameters_that_move_an_address_count() {
        let url = "connectionString=postgres://u@localhost:5/db";
        for (type_name, settings, expected) in [
            ("state.redis", "redisHost=localhost redisPort=7", "localhost:7"),
            ("pubsub.redis", "redisHost=localhost:6 redisPort=7", "localhost:6"),
            ("state.redis", "redisHost=localhost port=7", "localhost:6379"),
            ("state.postgresql", &format!("{url}?sslmode=disable&port=7"), "localhost:7"),
            ("state.postgresql", &format!("{url}?host=db.example"), "db.example:5"),
            ("state.postgresql", &format!("{url}?port=6 port=7"), "localhost:7"),
            ("bindings.postgres", &format!("{url} host=db.example"), "db.example:5"),
            ("state.postgresql", &format!("{url} host=a hostaddr=10.0.0.1"), "10.0.0.1:5"),
            ("state.postgresql", &format!("{url} host=/run/postgresql"), ""),
            ("state.postgresql", "host=localhost", "localhost:5432"),
        ] {
            let pairs = settings.split(' ').filter_map(|pair| pair.split_once('='));
            let setting = |name: &str| {
                pairs.clone().find(|(key, _)| *key == name).map(|(_, value)| value.to_owned())
            };
            let found = addresses_in(type_name, &setting);
            let shown: Vec<String> = found.iter().map(HostPort::to_string).collect();
            assert_eq!(shown.join(" "), expected, "{settings}");
        }
    }

    #[test]
    fn loopback() {
        let at = |host: &str| HostPort { host: host.into(), port: 1 }.is_loopback();
        for host in ["localhost", "LOCALHOST.", "x.localhost", "127.1.2.3", "::1", "0.0.0.0"] {
            assert!(at(host), "{host}");
        }
        for host in ["10.0.0.1", "redis", "localhost.example.com", "::2"] {
            assert!(!at(host), "{host}");
        }
        assert!(at("::ffff:127.0.0.1"));
    }

    #[test]
    fn a_separate_port_setting_counts() {
        let setting = |name: &str| match name {
            "hosts" => Some("a,b".into()),
            "port" => Some("99".into()),
            _ => None,
        };
        let found = addresses_in("state.cassandra", &setting);
        assert_eq!(found.len(), 2);
        assert!(found.iter().all(|at| at.port == 99));
        assert!(addresses_in("state.in-memory", &setting).is_empty());
    }
}
