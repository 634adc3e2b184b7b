//! `HTTPRoute` and `GRPCRoute`.

use super::{
    Filters, GROUP, GatewayResource, RuleOptions, Spec, each, filters::Backend, hostname, one_of,
    options::Notes, section, wrong,
};
use crate::{
    Origin,
    fields::{Fields, Report},
};
use std::time::Duration;

const METHODS: [&str; 8] = ["GET", "HEAD", "POST", "PUT", "DELETE", "OPTIONS", "TRACE", "PATCH"];

/// Rules for the requests of some hosts.
#[derive(Clone, Debug, PartialEq)]
pub struct Route {
    /// Whether it matches only gRPC calls.
    pub is_grpc: bool,
    /// The listeners that it belongs to; all if there are none.
    pub parents: Vec<Parent>,
    /// Its host names; all if there are none.
    pub hostnames: Vec<String>,
    /// Its rules.
    pub rules: Vec<Rule>,
}

/// A gateway, or some of its listeners.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Parent {
    /// The name of the gateway.
    pub gateway: String,
    /// That of the listener.
    pub listener: Option<String>,
    /// The port of the listeners.
    pub port: Option<u16>,
}

/// What happens to the requests that match.
#[derive(Clone, Debug, PartialEq)]
pub struct Rule {
    /// Where it is written.
    pub origin: Origin,
    /// Its name.
    pub name: Option<String>,
    /// A request must meet one of them. There is at least one.
    pub matches: Vec<Match>,
    /// What is changed.
    pub filters: Filters,
    /// Where requests go.
    pub backends: Vec<Backend>,
    /// The time for the whole response; zero for no limit.
    pub timeout: Option<Duration>,
    /// The wait for the response to each attempt; zero for no limit.
    pub backend_timeout: Option<Duration>,
    /// How a client stays with one instance.
    pub session: Option<Session>,
}

/// Conditions that must all hold.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Match {
    /// How `path` is compared.
    pub kind: PathMatch,
    /// The path, prefix or expression.
    pub path: String,
    /// The method.
    pub method: Option<&'static str>,
    /// The headers.
    pub headers: Vec<ValueMatch>,
    /// The query parameters.
    pub query: Vec<ValueMatch>,
}

/// How a path is compared, in the order of precedence.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum PathMatch {
    /// It is the same.
    Exact,
    /// A regular expression matches all of it.
    Regex,
    /// It begins with these segments.
    #[default]
    Prefix,
}

/// A condition on a header or a query parameter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ValueMatch {
    /// Its name.
    pub name: String,
    /// Its value, or an expression that matches all of that.
    pub value: String,
    /// Whether that is a regular expression.
    pub is_regex: bool,
}

/// A cookie or a header that keeps a client with one instance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Session {
    /// Its name.
    pub name: String,
    /// Whether it is a header.
    pub is_header: bool,
    /// After how long a client gets a new one.
    pub lifetime: Option<Duration>,
    /// Whether the cookie outlasts the browser's session.
    pub is_permanent: bool,
}

impl Route {
    pub(super) fn read(
        report: &mut Report,
        spec: &mut Fields<'_>,
        is_grpc: bool,
        notes: &mut Notes<'_>,
    ) -> Self {
        let parents = each(report, spec, "parentRefs", Parent::read);
        let hostnames = spec.texts(report, "hostnames").unwrap_or_default();
        let hostnames =
            hostnames.iter().map(|text| hostname(report, spec, "hostnames", text)).collect();
        let mut rules = Vec::new();
        each(report, spec, "rules", |report, entry| {
            let mut options = RuleOptions::default();
            let rule = Rule::read(report, entry, is_grpc, &mut options);
            notes.keep(rules.len(), &options);
            rules.push(rule);
        });
        if rules.is_empty() {
            spec.missing(report, "rules");
        }
        Self { is_grpc, parents, hostnames, rules }
    }
}

impl Parent {
    pub(super) fn read(report: &mut Report, fields: &mut Fields<'_>) -> Self {
        fields.get("namespace");
        one_of(report, fields, "group", &[GROUP]);
        one_of(report, fields, "kind", &["Gateway"]);
        Self {
            gateway: fields.required(report, "name"),
            listener: fields.string(report, "sectionName"),
            port: fields.integer(report, "port", 1..=u16::MAX),
        }
    }

    /// Whether it includes the listener with this name and port of `gateway`.
    #[must_use]
    pub fn includes(&self, gateway: &str, listener: &str, port: u16) -> bool {
        self.gateway == gateway
            && self.listener.as_ref().is_none_or(|wanted| wanted == listener)
            && self.port.is_none_or(|wanted| wanted == port)
    }
}

impl Rule {
    fn read(
        report: &mut Report,
        rule: &mut Fields<'_>,
        is_grpc: bool,
        options: &mut RuleOptions,
    ) -> Self {
        let mut matches =
            each(report, rule, "matches", if is_grpc { Match::read_grpc } else { Match::read });
        if matches.is_empty() {
            matches.push(Match { path: "/".to_owned(), ..Match::default() });
        }

        let filters = Filters::read(report, rule, Some(options));
        let backends = each(report, rule, "backendRefs", Backend::read);
        if filters.policy.is_some()
            && filters.redirect.is_none()
            && backends.is_empty()
            && !rule.has("matches")
        {
            let why = "has a policy in a rule without matches and backends: remove the dash before filters";
            wrong(report, rule, "filters", why);
        }

        if rule.get("retry").is_some() {
            wrong(
                report,
                rule,
                "retry",
                "is not supported: give the backend a retry policy in a Resiliency resource",
            );
        }

        let new_paths =
            filters.redirect.iter().flat_map(|redirect| &redirect.path).chain(&filters.path);
        if new_paths.into_iter().any(|path| path.replaces_prefix)
            && matches.iter().any(|matcher| matcher.kind != PathMatch::Prefix)
        {
            wrong(
                report,
                rule,
                "matches",
                "must all be of the type PathPrefix, since a filter replaces the prefix",
            );
        }

        if filters.redirect.is_some()
            && (!backends.is_empty() || filters.path.is_some() || filters.hostname.is_some())
        {
            wrong(
                report,
                rule,
                "filters",
                "has a redirect, so the rule can have no backend and no rewrite",
            );
        }

        let timeouts = section(report, rule, "timeouts", |report, timeouts| {
            (
                timeouts.duration(report, "request", None),
                timeouts.duration(report, "backendRequest", None),
            )
        });
        let (timeout, backend_timeout) = timeouts.unwrap_or_default();
        let origin = report.origin(rule.position());
        let name = rule.string(report, "name");
        let session = section(report, rule, "sessionPersistence", Session::read);
        Self { origin, name, matches, filters, backends, timeout, backend_timeout, session }
    }
}

fn values(report: &mut Report, fields: &mut Fields<'_>, name: &'static str) -> Vec<ValueMatch> {
    each(report, fields, name, |report, condition| ValueMatch {
        is_regex: one_of(report, condition, "type", &["Exact", "RegularExpression"])
            == Some("RegularExpression"),
        name: condition.required(report, "name"),
        value: condition.required(report, "value"),
    })
}

impl Match {
    fn read(report: &mut Report, fields: &mut Fields<'_>) -> Self {
        let kinds = [
            ("Exact", PathMatch::Exact),
            ("PathPrefix", PathMatch::Prefix),
            ("RegularExpression", PathMatch::Regex),
        ];
        let path = section(report, fields, "path", |report, path_match| {
            let kind = path_match.choice(report, "type", &kinds).unwrap_or_default();
            let path = path_match.text(report, "value").unwrap_or("/");
            if kind != PathMatch::Regex && (!path.starts_with('/') || path.contains(['*', '{'])) {
                wrong(
                    report,
                    path_match,
                    "value",
                    "begins with /, and has no * or {: a prefix matches all below it",
                );
            }
            (kind, path.to_owned())
        });

        let (kind, path) = path.unwrap_or((PathMatch::Prefix, "/".to_owned()));
        let headers = values(report, fields, "headers");
        let query = values(report, fields, "queryParams");
        Self { kind, path, method: one_of(report, fields, "method", &METHODS), headers, query }
    }

    fn read_grpc(report: &mut Report, fields: &mut Fields<'_>) -> Self {
        let path = section(report, fields, "method", |report, method_match| {
            let is_regex = one_of(report, method_match, "type", &["Exact", "RegularExpression"])
                == Some("RegularExpression");
            match (
                is_regex,
                method_match.text(report, "service"),
                method_match.text(report, "method"),
            ) {
                (false, Some(service), Some(method)) => {
                    (PathMatch::Exact, format!("/{service}/{method}"))
                }
                (false, service, None) => {
                    (PathMatch::Prefix, format!("/{}", service.unwrap_or_default()))
                }
                (_, service, method) => (
                    PathMatch::Regex,
                    format!(
                        "/(?:{})/(?:{})",
                        service.unwrap_or("[^/]+"),
                        method.unwrap_or("[^/]+")
                    ),
                ),
            }
        });
        let (kind, path) = path.unwrap_or((PathMatch::Prefix, "/".to_owned()));
        Self { kind, path, headers: values(report, fields, "headers"), ..Self::default() }
    }
}

impl Session {
    fn read(report: &mut Report, fields: &mut Fields<'_>) -> Self {
        let is_header = one_of(report, fields, "type", &["Cookie", "Header"]) == Some("Header");
        let name = fields.text(report, "sessionName").unwrap_or(if is_header {
            "x-session"
        } else {
            "outrigger-session"
        });
        let lifetime = fields.duration(report, "absoluteTimeout", None);
        let kind = section(report, fields, "cookieConfig", |report, cookie| {
            one_of(report, cookie, "lifetimeType", &["Session", "Permanent"])
        });
        let is_permanent = kind.flatten() == Some("Permanent");
        if is_permanent && lifetime.is_none() {
            fields.missing(report, "absoluteTimeout");
        }
        Self { name: name.to_owned(), is_header, lifetime, is_permanent }
    }
}

impl GatewayResource {
    /// The options of one of its own rules.
    #[must_use]
    pub fn rule_options(&self, rule: &Rule) -> RuleOptions {
        let rules = if let Ok(Spec::Route(route)) = &self.spec { &route.rules[..] } else { &[] };
        let index = rules.iter().position(|candidate| candidate.origin == rule.origin);
        let mut options: RuleOptions = index.and_then(|index| self.note(index)).unwrap_or_default();
        options.policies.splice(..0, rule.filters.policy.clone());
        options
    }
}
