//! Finds the paths that a policy is meant to guard, and that a wider rule serves without it.
//!
//! There are many ways to lose a guard: a wrong parent, host name or namespace, or an open rule of higher precedence. Instead of
//! looking for each, this asks the compiled table which rule a request for the guarded path really gets.

use crate::{
    Table,
    matching::{Asked, Entry, canonical, pattern},
    table::Site,
};
use http::{HeaderMap, Method};
use outrigger_resources::{
    Issue, Origin, Severity,
    gateway::{GatewayResource, Match, PathMatch, Route, Rule, Spec},
    spellings::is_slip,
};
use std::collections::{BTreeMap, BTreeSet};

const BAD_ROUTE: &str = "OUTR-0156";
const NOT_IN_FORCE: &str = "OUTR-0159";

/// A rule with the document that it is in.
#[derive(Clone, Copy)]
struct Written<'a> {
    document: &'a GatewayResource,
    route: &'a Route,
    rule: &'a Rule,
}

/// The table and its documents, indexed.
struct Audit<'a> {
    table: &'a Table,
    /// All rules of the files, by where they are written.
    rules: BTreeMap<&'a Origin, Written<'a>>,
    /// The names of the policies that keep somebody out.
    restricting: BTreeSet<&'a str>,
    /// The names of the `Gateway` documents of other gateways.
    other_gateways: BTreeSet<&'a str>,
    sites: Vec<&'a Site>,
    /// The indexes of the sites that serve each rule.
    sites_of_rule: BTreeMap<&'a Origin, BTreeSet<usize>>,
    /// The sites and host patterns through which each backend is reached.
    ways_to_backend: BTreeMap<&'a str, BTreeSet<(usize, &'a str)>>,
    /// The path prefixes of the open rules, by [`placement`].
    open_prefixes: BTreeSet<(String, &'a str)>,
}

impl Table {
    /// The guards that are not in force. `own` are the documents of this table, and `others` those that its gateway skips for their
    /// scopes or namespace. An error is a slip; a warning is a second way in that may be intended.
    #[must_use]
    pub fn lost_guards(&self, own: &[&GatewayResource], others: &[&GatewayResource]) -> Vec<Issue> {
        let audit = Audit::new(self, own, others);
        let mut issues = Vec::new();
        for written in rules_of(own) {
            issues.extend(
                audit
                    .lost_filter(written)
                    .or_else(|| audit.unattached(written))
                    .or_else(|| audit.bypass(written)),
            );
        }
        issues.extend(rules_of(others).filter_map(|written| audit.bypass(written)));
        issues
    }
}

fn rules_of<'a>(documents: &[&'a GatewayResource]) -> impl Iterator<Item = Written<'a>> {
    let routes = documents.iter().filter_map(|document| match &document.spec {
        Ok(Spec::Route(route)) => Some((*document, route)),
        _ => None,
    });
    routes.flat_map(|(document, route)| {
        route.rules.iter().map(move |rule| Written { document, route, rule })
    })
}

/// All that decides which gateways, listeners and hosts get a rule.
fn placement(Written { document, route, .. }: Written<'_>) -> String {
    format!(
        "{:?}",
        (&document.head.namespace, &document.head.scopes, &route.parents, &route.hostnames)
    )
}

/// The ids of the backends of a rule, without their namespaces.
fn backends(rule: &Rule) -> impl Iterator<Item = &str> {
    rule.backends.iter().filter_map(|backend| backend.name.split('.').next())
}

impl<'a> Audit<'a> {
    fn new(table: &'a Table, own: &[&'a GatewayResource], others: &[&'a GatewayResource]) -> Self {
        let all = [own, others].concat();
        let restricts = |document: &&&GatewayResource| matches!(&document.spec, Ok(Spec::Policy(policy)) if policy.restricts());
        let mut audit = Self {
            table,
            rules: rules_of(&all).map(|written| (&written.rule.origin, written)).collect(),
            restricting: all.iter().filter(restricts).map(|policy| &*policy.head.name).collect(),
            other_gateways: others
                .iter()
                .filter(|it| it.kind == "Gateway")
                .map(|it| &*it.head.name)
                .collect(),
            sites: table.ports.values().flat_map(BTreeMap::values).map(|site| &**site).collect(),
            sites_of_rule: BTreeMap::new(),
            ways_to_backend: BTreeMap::new(),
            open_prefixes: BTreeSet::new(),
        };
        for (index, site) in audit.sites.iter().enumerate() {
            for (host, paths) in &site.hosts.0 {
                for rule in paths.all.iter().map(|entry| &entry.rule.spec) {
                    audit.sites_of_rule.entry(&rule.origin).or_default().insert(index);
                    for backend in backends(rule) {
                        audit.ways_to_backend.entry(backend).or_default().insert((index, host));
                    }
                }
            }
        }
        for written in rules_of(&all) {
            if audit.guard_of(written.rule).is_none() {
                let prefixes =
                    written.rule.matches.iter().filter(|one| one.kind == PathMatch::Prefix);
                audit.open_prefixes.extend(
                    prefixes.map(|one| (placement(written), one.path.trim_end_matches('/'))),
                );
            }
        }
        audit
    }

    /// The name of the policy of `rule`, if that keeps somebody out.
    fn guard_of<'r>(&self, rule: &'r Rule) -> Option<&'r str> {
        rule.filters.policy.as_deref().filter(|name| self.restricting.contains(name))
    }

    /// `filters: []` is what a template leaves of a policy that it has not filled in.
    fn lost_filter(&self, Written { rule, .. }: Written<'_>) -> Option<Issue> {
        (rule.filters.is_empty_list && !self.restricting.is_empty()).then(|| Issue {
            severity: Severity::Error,
            code: BAD_ROUTE,
            origin: rule.origin.clone(),
            message: "the filters of this rule are empty, so no policy guards it".to_owned(),
            remedy: "Name its RoutePolicy in an ExtensionRef filter, or remove filters if the rule is meant to be open.".to_owned(),
        })
    }

    fn is_of_other_gateway(&self, route: &Route) -> bool {
        route.parents.iter().any(|parent| self.other_gateways.contains(&*parent.gateway))
    }

    fn unattached(&self, Written { document, route, rule }: Written<'_>) -> Option<Issue> {
        let policy = self.guard_of(rule)?;
        if self.sites_of_rule.contains_key(&rule.origin) || self.is_of_other_gateway(route) {
            return None;
        }
        let name = &document.head.name;
        Some(Issue {
            severity: Severity::Error,
            code: NOT_IN_FORCE,
            origin: rule.origin.clone(),
            message: format!(
                "the policy {policy} guards nothing: no listener fits the parentRefs and hostnames of the route {name}"
            ),
            remedy: "Correct them, or give the route the scopes of the gateway that it is for."
                .to_owned(),
        })
    }

    /// The gravest way in which a request for a path of `guarded` reaches its backend through another rule.
    fn bypass(&self, guarded: Written<'_>) -> Option<Issue> {
        let policy = self.guard_of(guarded.rule)?;
        // A client chooses its headers and its query, so a match on those is routing and no guard.
        let matches = guarded
            .rule
            .matches
            .iter()
            .filter(|one| one.headers.is_empty() && one.query.is_empty());
        let mut found = Vec::new();
        for one in matches {
            for (site, host) in backends(guarded.rule)
                .filter_map(|backend| self.ways_to_backend.get(backend))
                .flatten()
            {
                let Some(winner) = winner(self.sites[*site], host, guarded, one) else { continue };
                found.extend(
                    self.severity(guarded, one, winner, *site)
                        .map(|severity| (severity, one, winner)),
                );
            }
        }
        let (severity, Match { path, .. }, winner) =
            found.into_iter().max_by_key(|(severity, ..)| *severity)?;
        let other = &winner.rule;
        Some(Issue {
            severity,
            code: NOT_IN_FORCE,
            origin: guarded.rule.origin.clone(),
            message: format!(
                "the route {} ({}) serves {path} without the policy {policy}",
                other.name, other.spec.origin
            ),
            remedy: format!(
                "Give both routes the same namespace, scopes, parentRefs and hostnames, and the guarded one the narrower match. \
                 If {path} is meant to be open on another host or listener, match it there by name."
            ),
        })
    }

    /// How grave it is that `winner` gets a request that fits `one` of the matches of `guarded`; `None` if that is in order.
    fn severity(
        &self,
        guarded: Written<'_>,
        one: &Match,
        winner: &Entry,
        site: usize,
    ) -> Option<Severity> {
        let other = *self.rules.get(&winner.rule.spec.origin)?;
        let reaches_the_same = backends(other.rule)
            .any(|name| backends(guarded.rule).any(|own| own == name))
            && other.rule.filters.path == guarded.rule.filters.path;
        if !reaches_the_same || other.rule.filters.policy == guarded.rule.filters.policy {
            return None;
        }
        let sites = self.sites_of_rule.get(&guarded.rule.origin);
        let shares_site = sites.is_some_and(|sites| sites.contains(&site));
        let shares_hosts = shares_site && guarded.route.hostnames == other.route.hostnames;
        // A narrower open rule is an exception that somebody has made, and so is an equal one on another host.
        let path = one.path.trim_end_matches('/');
        let is_wider = winner.spec.kind == PathMatch::Regex || winner.spec.path.len() < path.len();
        let is_equal = winner.spec.kind == one.kind && winner.spec.method == one.method;
        let is_exception = !(is_wider || is_equal && shares_hosts);
        if is_exception {
            return None;
        }
        // A guard that has an open rule beside it is where it belongs: the other host or gateway is a second front.
        let own_placement = placement(guarded);
        let is_beside_open_rule = path
            .match_indices('/')
            .any(|(end, _)| self.open_prefixes.contains(&(own_placement.clone(), &path[..end])));
        let is_lost = if sites.is_some() {
            shares_hosts
                || shares_site
                    && !is_beside_open_rule
                    && mean_same_hosts(guarded.route, other.route)
        } else if is_beside_open_rule || self.is_for_other_gateway(guarded) {
            return None;
        } else {
            true
        };
        Some(if is_lost && self.guard_of(other.rule).is_none() {
            Severity::Error
        } else {
            Severity::Warning
        })
    }

    /// Whether a rule that this gateway skips is plainly another's: by its parent, or since its policy is scoped away with it.
    fn is_for_other_gateway(&self, Written { document, route, rule }: Written<'_>) -> bool {
        let has_policy = rule
            .filters
            .policy
            .as_ref()
            .is_some_and(|name| self.table.named.policies.contains_key(name));
        self.is_of_other_gateway(route) || !document.head.scopes.is_empty() && !has_policy
    }
}

/// Whether two routes were meant for the same hosts: one has forgotten its host names, or mistyped one.
fn mean_same_hosts(one: &Route, other: &Route) -> bool {
    let is_alike = |name: &String| other.hostnames.iter().any(|other| is_slip(name, other));
    one.hostnames.is_empty() || other.hostnames.is_empty() || one.hostnames.iter().any(is_alike)
}

/// The entry that gets a request for a host of the pattern `host`, made up to fit `one` of the matches of `guarded`.
fn winner<'a>(site: &'a Site, host: &str, guarded: Written<'_>, one: &Match) -> Option<&'a Entry> {
    let path = match one.kind {
        PathMatch::Exact => one.path.clone(),
        PathMatch::Prefix => format!("{}/any-path", one.path.trim_end_matches('/')),
        PathMatch::Regex => {
            // Only the usual form, a path and `.*`, tells of a path that it matches.
            let start = one.path.trim_matches(['^', '$']).strip_suffix(".*")?;
            (regex::escape(start) == start).then(|| format!("{start}any-path"))?
        }
    };
    let path = canonical(&path).ok()?;
    let of_listener = pattern(&site.listener.hostname);
    let host = if of_listener.len() > host.len() { of_listener } else { host };
    let host = if host.is_empty() || host.starts_with('.') {
        format!("any-host{host}")
    } else {
        host.to_owned()
    };
    let asked = Asked {
        method: &one.method.and_then(|method| method.parse().ok()).unwrap_or(Method::POST),
        host: &host,
        path: path.as_str(),
        query: "",
        headers: &HeaderMap::new(),
        is_grpc: guarded.route.is_grpc,
    };
    site.hosts.find(&asked, &mut Vec::new()).map(|entry| &**entry)
}
