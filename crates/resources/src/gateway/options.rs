//! The settings of listeners, rules and policies that [`super::Listener`], [`Rule`](super::Rule) and [`super::RoutePolicy`] have no fields for.
//!
//! Programs construct those types, so they cannot gain fields. These types can, and travel as notes among the annotations.

use super::{GatewayResource, Spec};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::{collections::BTreeMap, net::IpAddr, time::Duration};

const NOTE: &str = "outrigger.dev/note/";

/// Of a `Gateway`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GatewayOptions {
    /// Those of its listeners, in their order.
    pub listeners: Vec<ListenerOptions>,
    /// Its listeners for TCP and TLS, which are not among the others.
    pub tcp_listeners: Vec<TcpListener>,
    /// What it says and has no effect here.
    pub notices: Vec<String>,
}

/// A port whose connections are passed on whole.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TcpListener {
    /// Its name.
    pub name: String,
    /// Whether connections begin with a TLS handshake, whose host name chooses the route.
    pub is_tls: bool,
    /// The addresses of its gateway.
    pub addresses: Vec<IpAddr>,
    /// Its port.
    pub port: u16,
    /// A name, `*.` and a domain, or empty for all.
    pub hostname: String,
    /// The kinds of routes that it takes; that of its protocol if there are none.
    pub route_kinds: Vec<String>,
    /// Whether connections of trusted proxies begin with the PROXY protocol.
    pub has_proxy_protocol: bool,
}

/// Of a listener.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ListenerOptions {
    /// The kinds of routes that it takes; all if there are none.
    pub route_kinds: Vec<String>,
    /// Whether connections of trusted proxies begin with the PROXY protocol.
    pub has_proxy_protocol: bool,
    /// Which certificates clients need.
    pub client_validation: Option<ClientValidation>,
    /// Who issues its certificate.
    pub acme: Option<Acme>,
}

/// The check of client certificates.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ClientValidation {
    /// The folders of the certificate authorities.
    pub authorities: Vec<String>,
    /// Whether a client may have no certificate.
    pub is_optional: bool,
}

/// A certificate authority that speaks ACME (RFC 8555).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Acme {
    /// The URL of its directory.
    pub directory: String,
    /// The contact of the account.
    pub email: Option<String>,
    /// The folder of the authority that has signed the directory's own certificate, if the system does not trust it.
    pub trusted_root: Option<String>,
}

/// Of a rule.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RuleOptions {
    /// The names of all its policies, in their order.
    pub policies: Vec<String>,
    /// Where copies of its requests go.
    pub mirrors: Vec<Mirror>,
}

/// A backend whose responses are ignored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Mirror {
    /// An app or an endpoint.
    pub backend: String,
    /// It gets this many requests ...
    pub numerator: u32,
    /// ... of this many.
    pub denominator: u32,
}

/// Of a `RoutePolicy`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PolicyOptions {
    /// The audiences of `jwt` after the first.
    pub more_audiences: Vec<String>,
    /// The cookie in which a token is accepted.
    pub token_cookie: Option<String>,
    /// Whether large claims are left out of large requests without a backend having refused one.
    pub omits_large_claims: bool,
    /// The address ranges that alone are let in, if there are any.
    pub allowed_addresses: Vec<String>,
    /// The address ranges that are kept out.
    pub denied_addresses: Vec<String>,
    /// The service that decides on each request.
    pub external_auth: Option<ExternalAuth>,
    /// Whether all processes of the gateway count towards one rate limit.
    pub is_limit_shared: bool,
    /// The largest request body.
    pub max_body_bytes: Option<u64>,
    /// Which responses are compressed.
    pub compression: Option<Compression>,
    /// The header that gets an id for each request.
    pub request_id: Option<String>,
    /// How the connections of a `TCPRoute` or a `TLSRoute` are treated.
    pub connections: Option<Connections>,
}

/// The limits and health checks of a `TCPRoute` or a `TLSRoute`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Connections {
    /// The most that one process has open for a route.
    pub open_max: Option<u32>,
    /// After how long without a byte in either direction one is closed.
    pub idle_timeout: Option<Duration>,
    /// The wait for each backend.
    pub connect_timeout: Duration,
    /// How long one stays open after its route or backend was removed.
    pub drain_timeout: Duration,
    /// The header that backends get first.
    pub proxy_protocol: Option<ProxyVersion>,
    /// Whether all backends are probed, and not only those that have failed.
    pub probes_all: bool,
    /// The pause between two probes of a backend.
    pub probe_interval: Duration,
    /// After how many failures in a row a backend is down.
    pub failure_threshold: u32,
}

impl Default for Connections {
    fn default() -> Self {
        Self {
            open_max: None,
            idle_timeout: None,
            connect_timeout: Duration::from_secs(5),
            drain_timeout: Duration::from_secs(30),
            proxy_protocol: None,
            probes_all: false,
            probe_interval: Duration::from_secs(5),
            failure_threshold: 2,
        }
    }
}

/// A version of the PROXY protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProxyVersion {
    /// A line of text.
    V1,
    /// A binary header.
    V2,
}

/// External authorisation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ExternalAuth {
    /// Where it is asked.
    pub url: String,
    /// The header of its response that names the user.
    pub subject_header: String,
    /// The other headers of its response that the backend gets.
    pub response_headers: Vec<String>,
    /// Where a browser is sent after a 401. `{url}` stands for the page that it has asked for.
    pub sign_in: Option<String>,
    /// The name of the cookie that it may renew.
    pub session_cookie: Option<String>,
}

/// Compression of responses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Compression {
    /// The size from which it pays.
    pub min_bytes: u64,
    /// The media types; the usual ones of text if there are none.
    pub types: Vec<String>,
}

/// The annotations of a document that is being read.
pub(super) struct Notes<'a>(pub(super) &'a mut BTreeMap<String, String>);

impl<'a> Notes<'a> {
    /// Notes that the document has brought along are dropped: nothing has checked them.
    pub(super) fn among(annotations: &'a mut BTreeMap<String, String>) -> Self {
        annotations.retain(|name, _| !name.starts_with(NOTE));
        Self(annotations)
    }

    /// Keeps the options of the rule with this index, or with 0 those of the document.
    pub(super) fn keep<T: Default + PartialEq + Serialize>(&mut self, index: usize, options: &T) {
        if *options != T::default() {
            let json = serde_json::to_string(options).expect("options are plain data");
            self.0.insert(format!("{NOTE}{index}"), json);
        }
    }
}

impl GatewayResource {
    pub(super) fn note<T: DeserializeOwned>(&self, index: usize) -> Option<T> {
        serde_json::from_str(self.head.annotations.get(&format!("{NOTE}{index}"))?).ok()
    }

    /// Its options, if it is a `Gateway`.
    #[must_use]
    pub fn gateway_options(&self) -> GatewayOptions {
        self.note(0).unwrap_or_default()
    }

    /// Its options, if it is a `RoutePolicy`.
    #[must_use]
    pub fn policy_options(&self) -> PolicyOptions {
        self.note(0).unwrap_or_default()
    }

    /// Whether it is a `RoutePolicy` with a field that needs HTTP.
    #[must_use]
    pub fn needs_http(&self) -> bool {
        let Ok(Spec::Policy(policy)) = &self.spec else { return false };
        let other_options = PolicyOptions {
            allowed_addresses: Vec::new(),
            denied_addresses: Vec::new(),
            connections: None,
            ..self.policy_options()
        };
        policy.restricts()
            || policy.rate_limit.is_some()
            || policy.openapi.is_some()
            || policy.proto.is_some()
            || other_options != PolicyOptions::default()
    }

    /// Whether it is a `RoutePolicy` that keeps anybody out.
    #[must_use]
    pub fn restricts(&self) -> bool {
        let Ok(Spec::Policy(policy)) = &self.spec else { return false };
        let options = self.policy_options();
        policy.restricts()
            || options.external_auth.is_some()
            || !options.allowed_addresses.is_empty()
            || !options.denied_addresses.is_empty()
    }
}
