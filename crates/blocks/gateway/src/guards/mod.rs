//! Finds the paths that a policy is meant to guard, and that a wider rule serves without it.
//!
//! There are many ways to lose a guard: a wrong parent, host name or namespace, or an open rule of higher precedence. Instead of
//! looking for each, this asks the compiled table which rule a request for the guarded path really gets.
//!
//! A few made-up requests prove nothing about all others, and a path that a rewrite produces may be public on purpose. So only
//! the plain case is an error: an open rule gets the guard's own path, and neither rewrites it. All else is a warning.

mod probe;
mod written;

use crate::{
    annotation::is_resolved,
    matching::Entry,
    table::{Site, Table},
};
use outrigger_resources::{
    Issue, Origin, Severity, codes,
    gateway::{GatewayResource, Match, PathMatch, Route},
    spellings::is_slip,
};
use probe::{Probe, Whereabouts};
use std::collections::{BTreeMap, BTreeSet};
use written::{Written, backends, is_part_of_its_prefix, placement, rules_of};

/// An open rule that gets requests which another rule is meant to guard.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Bypass {
    /// The rule with the policy.
    pub guarded: Origin,
    /// The rule without it.
    pub open: Origin,
    /// Such a request, for messages.
    pub path: String,
}

/// Where requests arrive.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Place<'a> {
    /// An index into the sites of the [`Audit`].
    site: usize,
    host_pattern: &'a str,
}

/// A request for a guarded path that reaches its backend through another rule.
struct WayAround<'a> {
    severity: Severity,
    /// For messages.
    path: String,
    winner: &'a Entry,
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
    /// Where each rule is served. One that no listener has is missing.
    places_of_rule: BTreeMap<&'a Origin, BTreeSet<Place<'a>>>,
    /// The places through which each backend is reached.
    ways_to_backend: BTreeMap<&'a str, BTreeSet<Place<'a>>>,
    /// The backends and path prefixes of the open rules, by [`placement`].
    open_prefixes: BTreeMap<String, BTreeSet<(&'a str, &'a str)>>,
    /// The methods that open rules match on. `OPTIONS` is left out, since preflights carry no credentials.
    open_methods: BTreeSet<&'a str>,
    /// For each backend, the prefixes that open rules replace on the way to it, and their replacements.
    rewrites: BTreeMap<&'a str, BTreeSet<(&'a str, &'a str)>>,
}

impl Table {
    /// The guards that are not in force. `own` are the documents of this table, and `others` those that its gateway skips for their
    /// scopes or namespace. An error is a slip; a warning is a second way in that may be intended.
    #[must_use]
    pub fn lost_guards(&self, own: &[&GatewayResource], others: &[&GatewayResource]) -> Vec<Issue> {
        let audit = Audit::new(self, own, others);
        let mut issues = Vec::new();
        // The controller has dealt with `bypasses`, so that one team's mistake does not hold up the routes of all.
        for written in rules_of(own).filter(|written| !is_resolved(written.document)) {
            // One issue for each rule, the most specific cause first.
            let issue = audit
                .lost_filter(written)
                .or_else(|| audit.unattached(written))
                .or_else(|| audit.bypass(written));
            issues.extend(issue);
        }
        issues.extend(rules_of(others).filter_map(|written| audit.bypass(written)));
        issues
    }

    /// For each guarded rule of `own`, one open rule that plainly serves its requests, if there is any.
    #[must_use]
    pub fn bypasses(&self, own: &[&GatewayResource]) -> Vec<Bypass> {
        let audit = Audit::new(self, own, &[]);
        let mut bypasses = Vec::new();
        for written in rules_of(own).filter(|written| audit.is_guarded(*written)) {
            if let Some(way) = audit.gravest_way_around(written)
                && way.severity == Severity::Error
            {
                bypasses.push(Bypass {
                    guarded: written.rule.origin.clone(),
                    open: way.winner.rule.spec.origin.clone(),
                    path: way.path,
                });
            }
        }
        bypasses
    }
}

impl<'a> Audit<'a> {
    fn new(table: &'a Table, own: &[&'a GatewayResource], others: &[&'a GatewayResource]) -> Self {
        let all = [own, others].concat();
        let mut audit = Self {
            table,
            rules: rules_of(&all).map(|written| (&written.rule.origin, written)).collect(),
            restricting: all
                .iter()
                .filter(|policy| policy.restricts())
                .map(|policy| &*policy.head.name)
                .collect(),
            other_gateways: others
                .iter()
                .filter(|resource| resource.kind == "Gateway")
                .map(|gateway| &*gateway.head.name)
                .collect(),
            sites: table.ports.values().flat_map(BTreeMap::values).map(|site| &**site).collect(),
            places_of_rule: BTreeMap::new(),
            ways_to_backend: BTreeMap::new(),
            open_prefixes: BTreeMap::new(),
            open_methods: BTreeSet::new(),
            rewrites: BTreeMap::new(),
        };

        for (index, site) in audit.sites.iter().enumerate() {
            for (host_pattern, paths) in &site.hosts.0 {
                let place = Place { site: index, host_pattern };
                for rule in paths.all.iter().map(|entry| &entry.rule.spec) {
                    audit.places_of_rule.entry(&rule.origin).or_default().insert(place);
                    for backend in backends(rule) {
                        audit.ways_to_backend.entry(backend).or_default().insert(place);
                    }
                }
            }
        }

        for written in rules_of(&all) {
            if !audit.is_guarded(written) {
                audit.add_open_rule(written);
            }
        }
        audit
    }

    fn add_open_rule(&mut self, written: Written<'a>) {
        let rule = written.rule;
        for method in rule.matches.iter().filter_map(|condition| condition.method) {
            if method != http::Method::OPTIONS {
                self.open_methods.insert(method);
            }
        }

        let replacement = rule.filters.path.as_ref().filter(|path| path.replaces_prefix);
        for condition in rule.matches.iter().filter(|condition| condition.kind == PathMatch::Prefix)
        {
            let prefix = condition.path.trim_end_matches('/');
            for backend in backends(rule) {
                self.open_prefixes.entry(placement(written)).or_default().insert((backend, prefix));
                if let Some(replacement) = replacement {
                    let rewrite = (prefix, replacement.text.trim_end_matches('/'));
                    self.rewrites.entry(backend).or_default().insert(rewrite);
                }
            }
        }
    }

    /// The names of those policies of a rule that keep somebody out.
    fn guards_of(&self, Written { document, rule, .. }: Written<'_>) -> Vec<String> {
        let mut names = document.rule_options(rule).policies;
        names.retain(|name| {
            // Another gateway may have a different policy of this name.
            let own = self.table.named.policies.get(name).map(|policy| policy.is_restricted);
            own.unwrap_or_else(|| self.restricting.contains(name.as_str()))
        });
        names
    }

    fn is_guarded(&self, written: Written<'_>) -> bool {
        !self.guards_of(written).is_empty()
    }

    /// The guards of a rule for a message; `None` for an open rule.
    fn guards_in_words(&self, written: Written<'_>) -> Option<String> {
        self.guards_of(written).into_iter().reduce(|all, next| format!("{all} and {next}"))
    }

    /// `filters: []` is what a template leaves of a policy that it has not filled in. It is also how some write an open rule, so
    /// it is an error only beside an unused policy, and a warning on a path that an open rule covers anyway.
    fn lost_filter(&self, written: Written<'_>) -> Option<Issue> {
        let rule = written.rule;
        if !rule.filters.is_empty_list || self.restricting.is_empty() {
            return None;
        }

        let used: BTreeSet<_> =
            self.rules.values().flat_map(|other| self.guards_of(*other)).collect();
        let is_covered =
            rule.matches.iter().any(|condition| self.is_below_open_rule(written, condition));
        let has_unused_policy = self
            .table
            .named
            .policies
            .iter()
            .any(|(name, policy)| policy.is_restricted && !used.contains(name.as_str()));

        let severity = if has_unused_policy {
            Severity::Error
        } else if is_covered {
            Severity::Warning
        } else {
            return None;
        };
        Some(Issue {
            severity,
            code: codes::NOT_IN_FORCE.id,
            origin: rule.origin.clone(),
            message: "the filters of this rule are empty, so no policy guards it".to_owned(),
            remedy: "Name its RoutePolicy in an ExtensionRef filter, or remove filters if the rule is meant to be open.".to_owned(),
        })
    }

    /// Whether an open rule with the same placement and backend has a prefix that covers more than this match.
    fn is_below_open_rule(&self, written: Written<'_>, condition: &Match) -> bool {
        let Some(open) = self.open_prefixes.get(&placement(written)) else { return false };
        let path = condition.path.trim_start_matches('^').trim_end_matches('/');
        let is_open_up_to = |end: usize| {
            backends(written.rule).any(|backend| open.contains(&(backend, &path[..end])))
        };

        // An open rule has its own prefix among them.
        let is_own_prefix_wider = self.is_guarded(written) && is_part_of_its_prefix(condition);
        path.match_indices('/').any(|(end, _)| is_open_up_to(end))
            || (is_own_prefix_wider && is_open_up_to(path.len()))
    }

    fn is_of_other_gateway(&self, route: &Route) -> bool {
        route.parents.iter().any(|parent| self.other_gateways.contains(&*parent.gateway))
    }

    /// The issue of a guarded rule that no listener serves, unless it is meant for another gateway.
    fn unattached(
        &self,
        written @ Written { document, route, rule }: Written<'_>,
    ) -> Option<Issue> {
        let policy = self.guards_in_words(written)?;
        if self.places_of_rule.contains_key(&rule.origin) || self.is_of_other_gateway(route) {
            return None;
        }

        let name = &document.head.name;
        Some(Issue {
            severity: Severity::Error,
            code: codes::NOT_IN_FORCE.id,
            origin: rule.origin.clone(),
            message: format!(
                "the policy {policy} guards nothing: no listener fits the parentRefs and hostnames of the route {name}"
            ),
            remedy: "Correct them, or give the route the scopes of the gateway that it is for."
                .to_owned(),
        })
    }

    /// The gravest way in which a request for a path of `guarded` reaches its backend through another rule.
    fn gravest_way_around(&self, guarded: Written<'_>) -> Option<WayAround<'a>> {
        // A client chooses its headers and its query, so a match on those is routing and no guard.
        let matches = guarded
            .rule
            .matches
            .iter()
            .filter(|condition| condition.headers.is_empty() && condition.query.is_empty());

        let mut found = Vec::new();
        for condition in matches {
            for backend in backends(guarded.rule) {
                let rewrites = self.rewrites.get(backend).into_iter().flatten().copied();
                for probe in Probe::all(guarded, condition, rewrites, &self.open_methods) {
                    for &place in self.ways_to_backend.get(backend).into_iter().flatten() {
                        if let Some(winner) =
                            probe.winner(self.sites[place.site], place.host_pattern)
                            && let Some(severity) = self.severity(&probe, winner, place)
                        {
                            found.push(WayAround { severity, path: probe.shown(), winner });
                        }
                    }
                }
            }
        }
        found.into_iter().max_by_key(|way| way.severity)
    }

    fn bypass(&self, guarded: Written<'_>) -> Option<Issue> {
        let policy = self.guards_in_words(guarded)?;
        let WayAround { severity, path, winner } = self.gravest_way_around(guarded)?;
        let other = &winner.rule;
        Some(Issue {
            severity,
            code: codes::NOT_IN_FORCE.id,
            origin: guarded.rule.origin.clone(),
            message: format!(
                "the route {} ({}) serves {path} without the policy {policy}",
                other.name, other.spec.origin
            ),
            remedy: format!(
                "Give both routes the same namespace, scopes, parentRefs and hostnames, and the guarded one the narrower match. \
                 Or give {path} a rule of its own in that route: with the policy, or without if it is meant to be open there."
            ),
        })
    }

    /// How grave it is that `winner` gets `probe` at `place`; `None` if that is in order.
    fn severity(&self, probe: &Probe<'_>, winner: &Entry, place: Place<'_>) -> Option<Severity> {
        let other = *self.rules.get(&winner.rule.spec.origin)?;
        let other_guards = self.guards_of(other);
        let own_guards = self.guards_of(probe.guarded);
        if own_guards.iter().all(|policy| other_guards.contains(policy)) {
            return None;
        }

        let whereabouts = self.whereabouts(probe, other.route, place);
        if !probe.gets_past_guard(winner, whereabouts) {
            return None;
        }

        let has_rewrite =
            other.rule.filters.path.is_some() || probe.guarded.rule.filters.path.is_some();
        let admits_strangers = |name: &String| {
            self.table.named.policies.get(name).is_some_and(|policy| {
                !policy.has_login()
                    && policy.spec.allow.is_none()
                    && policy.options.allowed_addresses.is_empty()
            })
        };

        let is_plain = !has_rewrite
            && !probe.is_one_level_of(winner)
            && other_guards
                .iter()
                .all(|policy| own_guards.contains(policy) || admits_strangers(policy));
        match whereabouts {
            Whereabouts::OtherGateway => None,
            Whereabouts::Here | Whereabouts::Astray if is_plain => {
                Some(if probe.has_extra_method() { Severity::Warning } else { Severity::Error })
            }
            // A rule for just this method is likely to be intended, and even a warning would fail a strict start.
            _ if probe.has_extra_method() => None,
            _ => Some(Severity::Warning),
        }
    }

    fn whereabouts(
        &self,
        &Probe { guarded, condition, .. }: &Probe<'_>,
        winner: &Route,
        place: Place<'_>,
    ) -> Whereabouts {
        // If an open rule is placed just as the guard is, that placement is no slip.
        let is_placed_on_purpose = self.is_below_open_rule(guarded, condition);
        let Some(places) = self.places_of_rule.get(&guarded.rule.origin) else {
            let is_elsewhere = is_placed_on_purpose || self.is_for_other_gateway(guarded);
            return if is_elsewhere { Whereabouts::OtherGateway } else { Whereabouts::Astray };
        };

        let shares_listener = places.iter().any(|served_at| served_at.site == place.site);
        if places.contains(&place) {
            Whereabouts::Here
        } else if shares_listener && !is_placed_on_purpose && mean_same_hosts(guarded.route, winner)
        {
            Whereabouts::Astray
        } else {
            Whereabouts::OtherFront
        }
    }

    /// Whether a rule that this gateway skips is plainly another's: by its parent, or since its policy is scoped away with it.
    fn is_for_other_gateway(&self, Written { document, route, rule }: Written<'_>) -> bool {
        let has_policy = rule
            .filters
            .policy
            .as_ref()
            .is_some_and(|name| self.table.named.policies.contains_key(name));
        self.is_of_other_gateway(route) || (!document.head.scopes.is_empty() && !has_policy)
    }
}

/// Whether two routes were meant for the same hosts: one has forgotten its host names, or mistyped one.
fn mean_same_hosts(route: &Route, other: &Route) -> bool {
    let is_mistyped = |name: &String| {
        !other.hostnames.contains(name) && other.hostnames.iter().any(|other| is_slip(name, other))
    };
    route.hostnames.is_empty()
        || other.hostnames.is_empty()
        || route.hostnames.iter().any(is_mistyped)
}
