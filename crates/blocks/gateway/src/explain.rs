//! What `outrigger route` shows: the rules in the order of their precedence, and which of them a request gets.

use crate::{
    matching::{Entry, Mismatch, RequestView, patterns},
    path,
    refusal::Refusal,
    routing,
    rule::{Backend, filters},
    table::{Site, Table},
};
use http::{HeaderMap, Method, Uri};
use outrigger_calls::{CanonicalPath, grpc::is_native_grpc};
use outrigger_resources::gateway::{PathMatch, TcpBackend, ValueMatch};
use serde::Serialize;
use std::{cmp::Reverse, net::SocketAddr};

/// One match of a rule at one listener.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ListedRule {
    listener: String,
    host: String,
    #[serde(rename = "match")]
    conditions: String,
    route: String,
    policy: Option<String>,
    to: String,
    origin: String,
    /// Why it does not get the request that is explained, or any.
    verdict: String,
}

/// What becomes of a request.
#[derive(Debug, Default, Serialize)]
pub struct Explained {
    /// The response of the gateway itself, or the request as a backend gets it.
    pub outcome: Vec<String>,
    /// The apps and endpoints that may get it.
    pub backends: Vec<String>,
    /// The rules of its host.
    pub rules: Vec<ListedRule>,
}

/// The URL that is to be explained leads to no port of the table.
#[derive(Debug, thiserror::Error)]
#[error("no listener has that port and scheme")]
pub struct NoListener;

/// The host name for a route's `pattern` at a listener with the host name `of_listener`.
fn shown_host(pattern: &str, of_listener: &str) -> String {
    let pattern = if pattern.is_empty() { crate::matching::pattern(of_listener) } else { pattern };
    if pattern.is_empty() || pattern.starts_with('.') {
        format!("*{pattern}")
    } else {
        pattern.to_owned()
    }
}

fn listed(
    address: &SocketAddr,
    site: &Site,
    pattern: &str,
    entry: &Entry,
    verdict: String,
) -> ListedRule {
    let spec = &entry.spec;
    let rule = &entry.rule;
    let path = match spec.kind {
        PathMatch::Exact => spec.path.clone(),
        PathMatch::Prefix => format!("{}/...", spec.path),
        PathMatch::Regex => format!("~{}", spec.path),
    };
    let shown = |start: &str, wanted: &ValueMatch| {
        format!("{start}{}{}{}", wanted.name, if wanted.is_regex { "~" } else { "=" }, wanted.value)
    };
    let values = spec
        .headers
        .iter()
        .map(|wanted| shown("", wanted))
        .chain(spec.query.iter().map(|wanted| shown("?", wanted)));
    let words = rule
        .is_grpc
        .then_some("gRPC")
        .into_iter()
        .chain(spec.method)
        .map(str::to_owned)
        .chain([path])
        .chain(values);

    let weighted = |backend: &Backend| {
        if rule.backends.len() > 1 {
            format!("{} ({})", backend.name, backend.weight)
        } else {
            backend.name.clone()
        }
    };

    let to =
        rule.spec.filters.redirect.as_ref().map(|redirect| format!("redirect {}", redirect.status));
    ListedRule {
        listener: format!("{address} {}", site.listener.name).trim_end().to_owned(),
        host: shown_host(pattern, &site.listener.hostname),
        conditions: words.collect::<Vec<_>>().join(" "),
        route: rule.name.to_string(),
        policy: rule
            .policies
            .iter()
            .map(|policy| policy.name.clone())
            .reduce(|all, next| format!("{all}, {next}")),
        to: to.unwrap_or_else(|| rule.backends.iter().map(weighted).collect::<Vec<_>>().join(", ")),
        origin: rule.spec.origin.to_string(),
        verdict,
    }
}

fn verdict_of(mismatch: Mismatch<'_>) -> String {
    match mismatch {
        Mismatch::Path => "another path".to_owned(),
        Mismatch::Protocol => "another protocol".to_owned(),
        Mismatch::Method => "another method".to_owned(),
        Mismatch::Header(name) => format!("another header {name}"),
        Mismatch::QueryParameter(name) => format!("another query parameter {name}"),
    }
}

fn answered(line: String) -> Explained {
    Explained { outcome: vec![line], ..Explained::default() }
}

/// What the rule of `entry` makes of a request.
fn outcome(
    entry: &Entry,
    method: &Method,
    url: &Uri,
    host: &str,
    path: CanonicalPath,
    mut headers: HeaderMap,
) -> Result<Explained, Refusal> {
    let rule = &entry.rule;
    let filters = &entry.rule.spec.filters;
    let path = filters::rewrite(
        path,
        &entry.spec.path,
        filters.redirect.as_ref().map_or(filters.path.as_ref(), |redirect| redirect.path.as_ref()),
    )?;
    if let Some(to) = &filters.redirect {
        let authority =
            url.authority().cloned().unwrap_or(http::uri::Authority::from_static("localhost"));
        let reply = filters::redirect(
            to,
            &authority,
            url.scheme_str() == Some("https"),
            &path,
            url.query(),
        );

        return Ok(answered(format!(
            "{} to {:?}",
            to.status,
            reply.headers()[http::header::LOCATION]
        )));
    }
    rule.request.apply(&mut headers);

    let query = url.query().map(|query| format!("?{query}")).unwrap_or_default();
    let start = [
        format!("{method} {path}{query}"),
        format!("host: {}", filters.hostname.as_deref().unwrap_or(host)),
    ];
    let lines = headers
        .iter()
        .map(|(name, value)| format!("{name}: {}", String::from_utf8_lossy(value.as_bytes())));
    let backends = rule
        .backends
        .iter()
        .filter(|backend| backend.composition.is_none())
        .map(|backend| backend.name.clone())
        .collect();
    Ok(Explained { outcome: start.into_iter().chain(lines).collect(), backends, rules: Vec::new() })
}

impl Table {
    /// All rules, for each listener in the order of their precedence.
    #[must_use]
    pub fn list(&self) -> Vec<ListedRule> {
        let mut all = Vec::new();
        for (address, site) in self
            .ports
            .iter()
            .flat_map(|(address, sites)| sites.values().map(move |site| (address, site)))
        {
            let mut hosts: Vec<_> = site.hosts.0.iter().collect();
            hosts.sort_by_key(|(pattern, _)| {
                (pattern.is_empty() || pattern.starts_with('.'), Reverse(pattern.len()), *pattern)
            });
            for (pattern, paths) in hosts {
                for (at, entry) in paths.all.iter().enumerate() {
                    let earlier = paths.all[..at].iter().find(|other| {
                        other.spec == entry.spec && other.rule.is_grpc == entry.rule.is_grpc
                    });
                    let has_target = entry.rule.backend(0).is_some()
                        || entry.rule.spec.filters.redirect.is_some();
                    let verdict =
                        earlier.map(|earlier| format!("{} has the same match", earlier.rule.name));
                    let verdict = verdict
                        .or((!has_target).then(|| "it has no backend".to_owned()))
                        .unwrap_or_default();
                    all.push(listed(address, site, pattern, entry, verdict));
                }
            }
        }
        all.extend(self.list_tcp());
        all
    }

    fn list_tcp(&self) -> Vec<ListedRule> {
        let mut all = Vec::new();
        for (address, port) in &self.tcp.ports {
            for site in port.sites.values() {
                for (pattern, route) in &site.routes {
                    let backends = &route.spec.backends;
                    let weighted = |backend: &TcpBackend| match backends.len() {
                        1 => backend.address(),
                        _ => format!("{} ({})", backend.address(), backend.weight),
                    };
                    all.push(ListedRule {
                        listener: format!("{address} {}", site.listener.name),
                        host: shown_host(pattern, &site.listener.hostname),
                        conditions: if port.is_tls { "TLS" } else { "TCP" }.to_owned(),
                        route: route.name.to_string(),
                        policy: route.spec.policy.clone(),
                        to: Vec::from_iter(backends.iter().map(weighted)).join(", "),
                        origin: route.origin.to_string(),
                        verdict: String::new(),
                    });
                }
            }
        }
        all
    }

    fn address_for(&self, url: &Uri) -> Option<&SocketAddr> {
        let mut addresses = self.ports.keys();
        if let Some(port) = url.port_u16() {
            return addresses.find(|address| address.port() == port);
        }
        if self.ports.len() == 1 {
            return addresses.next();
        }
        let is_secure = url.scheme_str() == Some("https");
        addresses
            .find(|address| self.ports[address].values().any(|site| site.is_secure() == is_secure))
    }

    /// What becomes of a request that passes the policy. Without a port in `url`, the first listener for its scheme is meant.
    ///
    /// # Errors
    /// If no port fits.
    pub fn explain(
        &self,
        method: &Method,
        url: &Uri,
        headers: HeaderMap,
    ) -> Result<Explained, NoListener> {
        let host = url.host().unwrap_or("localhost").to_ascii_lowercase();
        let address = self.address_for(url).ok_or(NoListener)?;
        let (site, path) = match (self.site(address, &host), path::parse(url.path())) {
            (_, Err(why)) => return Ok(answered(format!("400: {why}"))),
            (None, _) => {
                return Ok(answered(format!("404: no listener at {address} has the host {host}")));
            }
            (Some(site), Ok(path)) => (site, path),
        };

        let is_grpc = is_native_grpc(&headers);
        let asked = RequestView {
            method,
            host: &host,
            path: path.as_str(),
            query: url.query().unwrap_or_default(),
            headers: &headers,
            is_grpc,
        };

        let chosen = routing::choose(site, &asked, &mut Vec::new(), true)
            .and_then(|entry| routing::refuse_bypass(site, &asked, &path, entry).map(|()| entry));
        let mut rules = Vec::new();
        for (pattern, paths) in
            patterns(&host).filter_map(|pattern| site.hosts.0.get_key_value(pattern))
        {
            rules.extend(paths.all.iter().map(|entry| {
                let verdict = match entry.mismatch(&asked) {
                    Some(mismatch) => verdict_of(mismatch),
                    None if chosen.as_ref().is_ok_and(|winner| std::ptr::eq(*winner, &**entry)) => {
                        "wins".to_owned()
                    }
                    None => "matches, but comes later".to_owned(),
                };
                listed(address, site, pattern, entry, verdict)
            }));
        }

        let explained = chosen.and_then(|entry| outcome(entry, method, url, &host, path, headers));
        Ok(Explained {
            rules,
            ..explained.unwrap_or_else(|refusal| {
                answered(format!("{}: {}", refusal.status.as_u16(), refusal.detail))
            })
        })
    }
}
