//! The settings of a cluster's node, and the token that carries them to a new one.

use super::Layers;
use crate::failure::{Exit, Failure};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use http::uri::Authority;
use serde::{Deserialize, Serialize};
use std::{fmt, net::IpAddr, time::Duration};

/// The default port of a node's address.
pub(crate) const PORT: u16 = 50002;
const TOKEN_PREFIX: &str = "outrigger-cluster_";
const SECRET_CHARS_MIN: usize = 32;
const ADDRESSES_MAX: usize = 16;

/// The secret that all members of a cluster share. Never shown.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Secret(pub(crate) String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

/// The cluster settings given for this start. The data folder of a node stores the others.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClusterSettings {
    /// Where the other nodes reach this one.
    pub address: Option<String>,
    /// The address to listen on, if it differs from `address`.
    pub listen: Option<IpAddr>,
    /// Nodes to join through.
    pub join: Vec<String>,
    /// Whether `join` comes from a token, which means that the cluster exists.
    pub has_token: bool,
    pub secret: Option<Secret>,
    pub election_timeout: Option<Duration>,
}

impl ClusterSettings {
    pub(crate) fn read(layers: &Layers) -> Result<Self, Failure> {
        let wrong = |key: &str, what: &str, help: &str| {
            Failure::new("OUTR-0001", Exit::Usage, what).at(layers.origin(key)).help(help)
        };
        let given = |key| layers.text(key).map(str::trim).filter(|text| !text.is_empty());
        let token = |key| {
            let damaged = || {
                wrong(
                    key,
                    "the token is incomplete or damaged",
                    "copy the whole line that `outrigger cluster token` prints",
                )
            };
            given(key)
                .and_then(|text| text.strip_prefix(TOKEN_PREFIX))
                .map(|text| read_token(text).ok_or_else(damaged))
                .transpose()
        };
        let election_timeout = layers
            .duration("cluster.election-timeout")
            .filter(|_| layers.is_set("cluster.election-timeout"));
        let listen = given("peer.listen-address").filter(|_| layers.is_set("peer.listen-address"));
        let listen = listen
            .map(|text| super::app::address(layers, "peer.listen-address", text))
            .transpose()?;
        let mut settings = Self { listen, election_timeout, ..Self::default() };
        if let Some(text) = given("cluster.address") {
            let what =
                format!("{text:?} is not an address at which other nodes can reach this one");
            let help = "give this machine's name or address with a port, such as 10.0.0.1:50002";
            settings.address =
                Some(address(text).ok_or_else(|| wrong("cluster.address", &what, help))?);
        }
        let secret = token("cluster.secret")?.map(|(_, secret)| secret);
        settings.secret =
            secret.or_else(|| given("cluster.secret").map(|text| Secret(text.to_owned())));
        if settings
            .secret
            .as_ref()
            .is_some_and(|secret| secret.0.chars().count() < SECRET_CHARS_MIN)
        {
            let what = format!("a cluster secret must have at least {SECRET_CHARS_MIN} characters");
            return Err(wrong("cluster.secret", &what, "make a random one: openssl rand -hex 32"));
        }
        if let Some((nodes, secret)) = token("cluster.join")? {
            (settings.join, settings.has_token) = (nodes, true);
            settings.secret.get_or_insert(secret);
        } else if let Some(text) = given("cluster.join") {
            let what = "--join takes a token, or addresses together with --cluster-secret";
            let help = "`outrigger cluster token` on a node of the cluster prints a token";
            let nodes = addresses(text).filter(|_| settings.secret.is_some());
            settings.join = nodes.ok_or_else(|| wrong("cluster.join", what, help))?;
        }
        if settings.asks_for_node()
            && (layers.switch("data.ephemeral") || layers.text("data.store").is_some())
        {
            let key = if settings.address.is_some() { "cluster.address" } else { "cluster.join" };
            let help = "leave out --store and --ephemeral; to use a cluster without being a node, leave out --cluster and --join";
            return Err(wrong(key, "a node of a cluster keeps the data in its own folder", help));
        }
        Ok(settings)
    }

    /// Whether the settings ask for the data folder to be a cluster node.
    pub(crate) fn asks_for_node(&self) -> bool {
        self.address.is_some() || !self.join.is_empty()
    }
}

/// Normalises an address to `host:port`; `None` if it is invalid.
pub(crate) fn address(text: &str) -> Option<String> {
    let text = text.trim().trim_start_matches("outrigger://").trim_end_matches('/');
    let authority: Authority =
        text.parse().ok().filter(|_| text.len() < 300 && !text.contains(['@', ',']))?;
    let host = authority.host().to_ascii_lowercase();
    let port = if host.len() == text.len() {
        PORT
    } else {
        authority.port_u16().filter(|port| *port != 0)?
    };
    let is_any =
        host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified());
    let is_number = host.bytes().all(|byte| byte.is_ascii_digit());
    (!is_any && !is_number).then(|| format!("{host}:{port}"))
}

/// Normalises a comma-separated list of addresses.
pub(crate) fn addresses(text: &str) -> Option<Vec<String>> {
    let all: Option<Vec<_>> =
        text.split(',').filter(|one| !one.trim().is_empty()).map(address).collect();
    all.filter(|all| (1..=ADDRESSES_MAX).contains(&all.len()))
}

/// Splits a result of [`address`] into host and port.
pub(crate) fn host_and_port(address: &str) -> (String, u16) {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
    (host.trim_matches(['[', ']']).to_owned(), port.parse().unwrap_or(PORT))
}

pub(crate) fn token(nodes: &[String], secret: &Secret) -> String {
    let content = serde_json::json!([nodes.join(","), secret]);
    format!("{TOKEN_PREFIX}{}", URL_SAFE_NO_PAD.encode(content.to_string()))
}

fn read_token(text: &str) -> Option<(Vec<String>, Secret)> {
    let content = URL_SAFE_NO_PAD.decode(text.split_whitespace().collect::<String>()).ok()?;
    let (nodes, secret): (String, Secret) = serde_json::from_slice(&content).ok()?;
    Some((addresses(&nodes)?, secret))
}

#[cfg(test)]
mod tests {
    use super::{Secret, TOKEN_PREFIX, address, addresses, read_token, token};

    #[test]
    fn addresses_are_normalised_or_rejected() {
        let read = addresses("outrigger://A.example/, 10.0.0.1:7,[::1],").unwrap();
        assert_eq!(read, ["a.example:50002", "10.0.0.1:7", "[::1]:50002"]);
        for wrong in [
            "",
            "50002",
            ":50002",
            "0.0.0.0:1",
            "[::]:1",
            "a:0",
            "a:99999",
            "a:b",
            "a b",
            "u@a",
            "a,b",
            "http://a",
        ] {
            assert_eq!(address(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn a_token_may_be_wrapped_but_not_cut() {
        let content = (vec!["a:1".to_owned(), "b:2".to_owned()], Secret("s".repeat(32)));
        let text = token(&content.0, &content.1).replace(TOKEN_PREFIX, "");
        assert_eq!(read_token(&format!("{}\r\n{}", &text[..9], &text[9..])), Some(content));
        assert!((0..text.len()).all(|end| read_token(&text[..end]).is_none()));
    }
}
