//! [`Probe`]: a request that is made up to see whether it gets past a guard.

use super::{Written, backends};
use crate::{
    matching::{Asked, Entry, canonical, pattern},
    table::Site,
};
use http::{HeaderMap, Method};
use outrigger_resources::gateway::{Match, PathMatch};
use regex::Regex;

pub(super) struct Probe<'a> {
    pub(super) guarded: Written<'a>,
    /// The match of that rule whose path the backend would get.
    pub(super) one: &'a Match,
    /// The path that the client sends.
    pub(super) path: String,
    /// The prefix of that path and its replacement, if it counts on a rewrite.
    pub(super) rewritten: Option<(&'a str, &'a str)>,
}

/// A path that `one` matches. If its rule is not served at all, a path nearby tells as much.
pub(super) fn sample_path(one: &Match, is_served: bool) -> Option<String> {
    match one.kind {
        PathMatch::Exact => Some(one.path.clone()),
        PathMatch::Prefix => Some(format!("{}/any-path", one.path.trim_end_matches('/'))),
        PathMatch::Regex => {
            let literal =
                one.path.trim_start_matches('^').split(|c| r"\.[(*+?{|$".contains(c)).next()?;
            let expression = Regex::new(&format!("^(?:{})$", one.path)).ok()?;
            let mut guesses =
                ["any-path", "/any-path", "1", ""].into_iter().map(|end| format!("{literal}{end}"));
            guesses.find(|path| !is_served || expression.is_match(path))
        }
    }
}

impl Probe<'_> {
    /// Its path for a message, without the part that is made up.
    pub(super) fn shown(&self) -> String {
        match self.rewritten {
            Some((from, to)) => self.one.path.replacen(to, from, 1),
            None => self.one.path.clone(),
        }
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
        let asked = Asked {
            method: &self.one.method.and_then(|method| method.parse().ok()).unwrap_or(Method::POST),
            host: &host,
            path: path.as_str(),
            query: "",
            headers: &HeaderMap::new(),
            is_grpc: self.guarded.route.is_grpc,
        };
        site.hosts.find(&asked, &mut Vec::new()).map(|entry| &**entry)
    }

    /// Whether `winner` takes it to the guarded backend without the policy, and not as an exception that somebody has made.
    /// A narrower rule is such an exception, and so is an equal one unless it is `at_same_host`.
    pub(super) fn gets_past_guard(&self, winner: &Entry, at_same_host: bool) -> bool {
        let own = self.guarded.rule;
        let other = &winner.rule.spec;
        let has_backend = backends(other).any(|name| backends(own).any(|own| own == name));
        if !has_backend || other.filters.policy == own.filters.policy {
            return false;
        }
        if let Some((from, to)) = self.rewritten {
            return winner.spec.path == from
                && other
                    .filters
                    .path
                    .as_ref()
                    .is_some_and(|path| path.text.trim_end_matches('/') == to);
        }
        let is_wider = winner.spec.kind == PathMatch::Regex
            || winner.spec.path.len() < self.one.path.trim_end_matches('/').len();
        let is_equal = winner.spec.kind == self.one.kind && winner.spec.method == self.one.method;
        other.filters.path == own.filters.path && (is_wider || is_equal && at_same_host)
    }
}
