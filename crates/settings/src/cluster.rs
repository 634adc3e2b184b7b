//! The settings of a cluster's node, and the tokens that admit a new node, or one host without data.

use crate::{Layers, listen};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use http::uri::Authority;
use outrigger_command::failure::{Exit, Failure};
use outrigger_engine_raft::tls::{Credentials, HostKey};
use outrigger_identity::{HOST_TTL, HostCredential};
use serde::{Deserialize, Serialize};
use std::{fmt, net::IpAddr, time::Duration};

/// The default port of a node's address.
pub const PORT: u16 = 50002;
const TOKEN_PREFIX: &str = "outrigger-cluster_";
const HOST_TOKEN_PREFIX: &str = "outrigger-host_";
const SECRET_CHARS_MIN: usize = 32;
const ADDRESSES_MAX: usize = 16;

/// The secret that all members of a cluster share. Never shown.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secret(pub String);

impl Secret {
    /// The credentials of a process that knows this secret, and perhaps the `previous` one.
    pub fn with(&self, previous: Option<&Self>) -> Credentials {
        let previous = previous.map(|secret| secret.0.clone());
        Credentials::Secret { current: self.0.clone(), previous }
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

/// The cluster settings given for this start. The data folder of a node stores the others.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterSettings {
    /// Where the other nodes reach this one.
    pub address: Option<String>,
    /// The address to listen on, if it differs from `address`.
    pub listen: Option<IpAddr>,
    /// Where other hosts reach the port for direct calls, if that is not where this host has it.
    pub direct_address: Option<String>,
    /// Nodes to join through.
    pub join: Vec<String>,
    /// Whether `join` comes from a token, which means that the cluster exists.
    pub has_token: bool,
    /// The secret that all members share.
    pub secret: Option<Secret>,
    /// The secret that `secret` replaces.
    pub previous_secret: Option<Secret>,
    /// The credentials in a host's token, which is given in place of the secret.
    pub host: Option<Credentials>,
    /// How long a node waits for the leader before it calls an election; `None` if not set.
    pub election_timeout: Option<Duration>,
    /// Set if the node gives certificates to Kubernetes pods.
    pub admission: Option<AdmissionSettings>,
    /// How many voters the cluster is meant to have.
    pub voters: Option<usize>,
}

impl ClusterSettings {
    pub(crate) fn read(layers: &Layers) -> Result<Self, Failure> {
        let wrong = |key: &str, what: &str, help: &str| wrong(layers, key, what, help);
        let given = |key| given(layers, key);
        let election_timeout = if layers.is_set("cluster.election-timeout") {
            layers.duration("cluster.election-timeout")
        } else {
            None
        };
        let listen = match given("peer.listen-address") {
            Some(text) if layers.is_set("peer.listen-address") => {
                Some(listen::address(layers, "peer.listen-address", text)?)
            }
            _ => None,
        };

        let voters = given("cluster.voters").and_then(|count| count.parse().ok());
        let mut settings = Self { listen, election_timeout, voters, ..Self::default() };
        if let Some(text) = given("cluster.address") {
            let what =
                format!("{text:?} is not an address at which other nodes can reach this one");
            let help = "give this machine's name or address with a port, such as 10.0.0.1:50002";
            settings.address =
                Some(address(text).ok_or_else(|| wrong("cluster.address", &what, help))?);
        }

        if let Some(text) = given("peer.direct-address") {
            let what =
                format!("{text:?} is not an address at which other hosts can reach this one");
            let help = "give the name or address, and the port, that lead to --direct-port";
            let has_port = |address: &String| address.len() == text.trim().len();
            let address = address(text).filter(has_port);
            settings.direct_address =
                Some(address.ok_or_else(|| wrong("peer.direct-address", &what, help))?);
        }

        settings.read_secrets(layers)?;
        settings.admission = AdmissionSettings::read(layers);
        if let Some((nodes, secret)) = token_in(layers, "cluster.join", TOKEN_PREFIX, read_token)? {
            settings.join = nodes;
            settings.has_token = true;
            settings.secret.get_or_insert(secret);
        } else if let Some(text) = given("cluster.join") {
            let what = "--join takes a token, or addresses together with --cluster-secret";
            let help = "`outrigger cluster token` on a node of the cluster prints a token";
            settings.join = match addresses(text) {
                Some(nodes) if settings.secret.is_some() => nodes,
                _ => return Err(wrong("cluster.join", what, help)),
            };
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

    fn read_secrets(&mut self, layers: &Layers) -> Result<(), Failure> {
        let is_host_token =
            |key| given(layers, key).is_some_and(|text| text.starts_with(HOST_TOKEN_PREFIX));
        let is_for_store =
            given(layers, "data.store").is_some_and(|store| store.starts_with("outrigger://"));
        for key in ["cluster.secret", "cluster.previous-secret", "cluster.join"] {
            if is_host_token(key) && !(key == "cluster.secret" && is_for_store) {
                let help = "give it as --cluster-secret, together with --store outrigger://NODE; `outrigger cluster token` without --host prints a token for a node";
                return Err(wrong(
                    layers,
                    key,
                    "the token of a host is only for a runtime without data",
                    help,
                ));
            }
        }

        self.host = token_in(layers, "cluster.secret", HOST_TOKEN_PREFIX, read_host_token)?;
        if self.host.is_none() {
            self.secret = secret_in(layers, "cluster.secret")?;
        }

        self.previous_secret = secret_in(layers, "cluster.previous-secret")?;
        if self.previous_secret.is_some() && self.secret.is_none() {
            let what = "the previous secret is given without the new one";
            return Err(wrong(
                layers,
                "cluster.previous-secret",
                what,
                "give the new secret with --cluster-secret",
            ));
        }
        Ok(())
    }

    /// The credentials that the settings give, if any.
    pub fn credentials(&self) -> Option<Credentials> {
        let secret = self.secret.as_ref().map(|secret| secret.with(self.previous_secret.as_ref()));
        secret.or_else(|| self.host.clone())
    }

    /// Whether the settings ask for the data folder to be a cluster node.
    pub fn asks_for_node(&self) -> bool {
        self.address.is_some() || !self.join.is_empty()
    }
}

/// How a node gives certificates to Kubernetes pods.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AdmissionSettings {
    /// The namespace in which the nodes run.
    pub own_namespace: String,
    /// The lifetime of a pod's certificate.
    pub certificate_ttl: Duration,
}

impl AdmissionSettings {
    fn read(layers: &Layers) -> Option<Self> {
        let (shortest, longest) = HOST_TTL;
        let ttl = layers.duration("identity.certificate-ttl").unwrap_or_default();
        layers.switch("cluster.admit-pods").then(|| Self {
            own_namespace: layers.owned("namespace").unwrap_or_default(),
            certificate_ttl: ttl.clamp(shortest, longest),
        })
    }
}

fn given<'a>(layers: &'a Layers, key: &str) -> Option<&'a str> {
    layers.text(key).map(str::trim).filter(|text| !text.is_empty())
}

fn wrong(layers: &Layers, key: &str, what: &str, help: &str) -> Failure {
    Failure::new("OUTR-0001", Exit::Usage, what).at(layers.origin(key)).help(help)
}

/// The content of the setting `key`, if it is a token that begins with `prefix`.
fn token_in<T>(
    layers: &Layers,
    key: &str,
    prefix: &str,
    read: fn(&str) -> Option<T>,
) -> Result<Option<T>, Failure> {
    let help = "copy the whole line that `outrigger cluster token` prints";
    let damaged = || wrong(layers, key, "the token is incomplete or damaged", help);
    let token = given(layers, key).and_then(|text| text.strip_prefix(prefix));
    token.map(|text| read(text).ok_or_else(damaged)).transpose()
}

/// The secret in the setting `key`, given as such or in a node's token.
fn secret_in(layers: &Layers, key: &str) -> Result<Option<Secret>, Failure> {
    let secret = token_in(layers, key, TOKEN_PREFIX, read_token)?.map(|(_, secret)| secret);
    let secret = secret.or_else(|| given(layers, key).map(|text| Secret(text.to_owned())));
    if secret.as_ref().is_some_and(|secret| secret.0.chars().count() < SECRET_CHARS_MIN) {
        let what = format!("a cluster secret must have at least {SECRET_CHARS_MIN} characters");
        return Err(wrong(layers, key, &what, "make a random one: openssl rand -hex 32"));
    }
    Ok(secret)
}

/// Normalises an address to `host:port`; `None` if it is invalid.
pub fn address(text: &str) -> Option<String> {
    let text = text.trim().trim_start_matches("outrigger://").trim_end_matches('/');
    if text.len() >= 300 || text.contains(['@', ',']) {
        return None;
    }

    let authority: Authority = text.parse().ok()?;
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
pub fn addresses(text: &str) -> Option<Vec<String>> {
    let parsed: Option<Vec<_>> =
        text.split(',').filter(|item| !item.trim().is_empty()).map(address).collect();
    parsed.filter(|parsed| (1..=ADDRESSES_MAX).contains(&parsed.len()))
}

/// Splits a result of [`address`] into host and port.
pub fn host_and_port(address: &str) -> (String, u16) {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
    (host.trim_matches(['[', ']']).to_owned(), port.parse().unwrap_or(PORT))
}

/// The token with which a node joins the cluster at `nodes`.
pub fn token(nodes: &[String], secret: &Secret) -> String {
    let content = serde_json::json!([nodes.join(","), secret]);
    format!("{TOKEN_PREFIX}{}", URL_SAFE_NO_PAD.encode(content.to_string()))
}

fn read_token(text: &str) -> Option<(Vec<String>, Secret)> {
    let content = URL_SAFE_NO_PAD.decode(text.split_whitespace().collect::<String>()).ok()?;
    let (nodes, secret): (String, Secret) = serde_json::from_slice(&content).ok()?;
    Some((addresses(&nodes)?, secret))
}

/// The token of one host. It does not contain the secret.
pub fn host_token(HostKey { key, certificate, node_root, host_root }: &HostKey) -> String {
    let parts = [key, certificate, node_root, host_root].map(|part| URL_SAFE_NO_PAD.encode(part));
    format!("{HOST_TOKEN_PREFIX}{}", parts.join("."))
}

fn read_host_token(text: &str) -> Option<Credentials> {
    let text: String = text.split_whitespace().collect();
    let parts: Option<Vec<_>> =
        text.split('.').map(|part| URL_SAFE_NO_PAD.decode(part).ok()).collect();
    let [key, certificate, node_root, host_root] = parts?.try_into().ok()?;
    HostCredential::of(&certificate)?;
    let credentials = Credentials::Host(HostKey { key, certificate, node_root, host_root });
    credentials.for_nodes().is_ok().then_some(credentials)
}

#[cfg(test)]
mod tests {
    use super::{
        Credentials, HOST_TOKEN_PREFIX, HostCredential, HostKey, Secret, TOKEN_PREFIX, address,
        addresses, host_token, read_host_token, read_token, token,
    };
    use outrigger_kernel::Wall;

    #[test]
    fn the_token_of_a_host_may_be_wrapped_but_not_cut() {
        let host =
            HostCredential { name: "south-1".to_owned(), id: u64::MAX, expires: Wall(5_000) };
        let key = HostKey::issue("secret", &host.subject(), host.expires).unwrap();
        assert_eq!(HostCredential::of(&key.certificate), Some(host));
        let text = host_token(&key).replace(HOST_TOKEN_PREFIX, "");
        let wrapped = format!("{}\r\n{}", &text[..9], &text[9..]);
        assert_eq!(read_host_token(&wrapped), Some(Credentials::Host(key)));
        assert!((0..text.len()).step_by(7).all(|end| read_host_token(&text[..end]).is_none()));
    }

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
