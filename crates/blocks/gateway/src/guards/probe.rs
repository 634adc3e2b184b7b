//! [`Probe`]: a request that is made up to see whether it gets past a guard.

use super::written::{Written, backends, is_part_of_its_prefix};
use crate::{
    matching::{Entry, RequestView, pattern},
    path::canonical,
    table::Site,
};
use http::{HeaderMap, Method};
use outrigger_resources::gateway::{Match, PathMatch, Rule};
use regex::Regex;
use std::collections::BTreeSet;

/// What is appended to a prefix, to stand for any path below it.
const ANY_PATH: &str = "/any-path";
/// The methods that are tried even if no open rule names them.
const USUAL_METHODS: [&str; 2] = ["GET", "POST"];

/// Where a guard is in force, as seen from a request that has missed it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Whereabouts {
    /// At the same listener and host.
    Here,
    /// Nowhere, or at a host that looks like a slip.
    Astray,
    /// At another listener or host, such as the public one beside an internal one.
    OtherFront,
    OtherGateway,
}

pub(super) struct Probe<'a> {
    pub(super) guarded: Written<'a>,
    /// The match of that rule that it is made from.
    pub(super) condition: &'a Match,
    method: Method,
    /// The path that the client sends.
    path: String,
    /// The guarded path that the backend is to get.
    target: String,
    /// Whether the path is only near to those of a regular expression, so that the guard would not match it either.
    is_guess: bool,
}

/// The start that all paths of a match have, without a final slash.
fn start_of(condition: &Match) -> &str {
    let is_special = |c| condition.kind == PathMatch::Regex && r"\.[(*+?{|$".contains(c);
    condition
        .path
        .trim_start_matches('^')
        .split(is_special)
        .next()
        .unwrap_or_default()
        .trim_end_matches('/')
}

fn expression_of(condition: &Match) -> Option<Regex> {
    Regex::new(&format!("^(?:{})$", condition.path)).ok()
}

/// A path that `condition` matches, if one can be guessed.
fn sample_path(condition: &Match) -> Option<String> {
    let start = start_of(condition);
    match condition.kind {
        PathMatch::Exact => Some(condition.path.clone()),
        PathMatch::Prefix => Some(format!("{start}{ANY_PATH}")),
        PathMatch::Regex => {
            let expression = expression_of(condition)?;
            [ANY_PATH, "/1", ""]
                .into_iter()
                .map(|end| format!("{start}{end}"))
                .find(|path| expression.is_match(path))
        }
    }
}

/// What the backend of `rule` gets for `path`, which fits `condition`, one of its matches.
fn sent(rule: &Rule, condition: &Match, path: &str) -> String {
    match &rule.filters.path {
        Some(new) if new.replaces_prefix => {
            path.replacen(start_of(condition), new.text.trim_end_matches('/'), 1)
        }
        Some(new) => new.text.clone(),
        None => path.to_owned(),
    }
}

impl<'a> Probe<'a> {
    /// The requests that could bring the backend a path that `condition` guards: by the guard's own path, by the backend's path, and
    /// through each of the `rewrites` of a prefix that open rules have.
    pub(super) fn all<'r>(
        guarded: Written<'a>,
        condition: &'a Match,
        rewrites: impl Iterator<Item = (&'r str, &'r str)>,
        open_methods: &BTreeSet<&str>,
    ) -> Vec<Self> {
        let sample = sample_path(condition);
        let is_guess = sample.is_none();
        let sample = sample.unwrap_or_else(|| format!("{}{ANY_PATH}", start_of(condition)));
        let target = sent(guarded.rule, condition, &sample);
        let mut paths = BTreeSet::from([sample, target.clone()]);
        paths.extend(
            rewrites.filter_map(|(from, to)| Some(format!("{from}{}", target.strip_prefix(to)?))),
        );

        let methods: BTreeSet<&str> = match condition.method {
            Some(method) => BTreeSet::from([method]),
            None if guarded.route.is_grpc => BTreeSet::from(USUAL_METHODS),
            None => open_methods.iter().copied().chain(USUAL_METHODS).collect(),
        };
        let mut probes = Vec::new();
        for path in paths {
            for method in methods.iter().filter_map(|method| method.parse::<Method>().ok()) {
                probes.push(Self {
                    guarded,
                    condition,
                    method,
                    path: path.clone(),
                    target: target.clone(),
                    is_guess,
                });
            }
        }
        probes
    }

    /// Whether its method is tried only because an open rule names it.
    pub(super) fn has_extra_method(&self) -> bool {
        self.condition.method.is_none() && !USUAL_METHODS.contains(&self.method.as_str())
    }

    /// Its path for a message, without the part that is made up.
    pub(super) fn shown(&self) -> String {
        self.path.replace(ANY_PATH, "/...")
    }

    /// The entry that gets it, at a host of the pattern `host`.
    pub(super) fn winner<'s>(&self, site: &'s Site, host: &str) -> Option<&'s Entry> {
        let path = canonical(&self.path).ok()?;
        let of_listener = pattern(&site.listener.hostname);
        let host = if of_listener.len() > host.len() { of_listener } else { host };
        let host = if host.is_empty() || host.starts_with('.') {
            format!("any-host{host}")
        } else {
            host.to_owned()
        };
        let asked = RequestView {
            method: &self.method,
            host: &host,
            path: path.as_str(),
            query: "",
            headers: &HeaderMap::new(),
            is_grpc: self.guarded.route.is_grpc,
        };
        site.hosts.find(&asked, &mut Vec::new()).map(|entry| &**entry)
    }

    /// Whether `winner` takes it to the guarded backend without the policy, and not as an exception that somebody has made.
    /// A narrower rule is such an exception, and so is an equal one at another host.
    pub(super) fn gets_past_guard(&self, winner: &Entry, whereabouts: Whereabouts) -> bool {
        let at_same_host = whereabouts == Whereabouts::Here;
        let own = self.guarded.rule;
        let other = &winner.rule.spec;
        let has_backend = backends(other).any(|name| backends(own).any(|own| own == name));
        if !has_backend || sent(other, &winner.spec, &self.path) != self.target {
            return false;
        }
        let is_own_path = other.filters.path == own.filters.path;
        // The guard is at this host, and has missed the request only because its path was a guess.
        if self.is_guess && at_same_host && is_own_path {
            return false;
        }

        // Both are starts of the target, so the shorter one is the wider.
        let own_start = sent(own, self.condition, start_of(self.condition));
        let other_start = sent(other, &winner.spec, start_of(&winner.spec));
        if other_start.len() < own_start.len() {
            return true;
        }

        // As with `POST /orders` guarded beside an open `/orders`.
        let takes_whole_prefix =
            winner.spec.kind == PathMatch::Prefix && winner.spec.method.is_none();
        if other_start == own_start && takes_whole_prefix && is_part_of_its_prefix(self.condition) {
            return whereabouts == Whereabouts::Astray;
        }
        let is_equal = other_start == own_start
            && winner.spec.kind == self.condition.kind
            && winner.spec.method == self.condition.method;
        // An expression has precedence over every prefix.
        let overrules = winner.spec.kind == PathMatch::Regex && self.path.ends_with(ANY_PATH);
        at_same_host && (is_equal || overrules)
    }

    /// Whether `winner` is an expression for just one level below the guard, such as `/users/[^/]+`. That may be an exception.
    pub(super) fn is_one_level_of(&self, winner: &Entry) -> bool {
        let deeper = format!("{}{ANY_PATH}", self.path);
        winner.spec.kind == PathMatch::Regex
            && self.condition.kind == PathMatch::Prefix
            && start_of(&winner.spec) == start_of(self.condition)
            && expression_of(&winner.spec).is_some_and(|expression| !expression.is_match(&deeper))
    }
}
