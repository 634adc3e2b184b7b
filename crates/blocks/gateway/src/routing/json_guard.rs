//! Keeps native gRPC calls from the methods that a `grpcJson` rule guards by their JSON paths.

use crate::{
    matching::{Entry, RequestView, patterns},
    path::canonical,
    rule::{Backend, filters},
    table::Site,
};
use outrigger_calls::CanonicalPath;
use outrigger_resources::gateway::PathMatch;
use outrigger_server::FoldedPath;

/// Whether a gRPC call through the HTTP rule of `entry` would reach a method that another rule guards.
pub(super) fn is_avoided(site: &Site, asked: &RequestView<'_>, entry: &Entry) -> bool {
    let rule = &entry.rule;
    if rule.is_grpc {
        return false;
    }
    // Such a call is refused when it is forwarded.
    let Some(path) = at_backend(entry, asked.path) else { return false };
    let method = FoldedPath::new(path.as_str());
    let is_own = |backend: &Backend| rule.backends.iter().any(|own| own.name == backend.name);
    let is_open = rule.policies.iter().all(|policy| !policy.is_restricted);

    // An open rule wins only where it also decides about the method's JSON requests.
    let never_wins = is_open && !serves(entry, method.as_str());
    let hosts = patterns(asked.host).filter_map(|pattern| site.hosts.0.get(pattern));
    hosts.flat_map(|paths| &paths.all).any(|other| {
        other.rule.backends.iter().any(is_own)
            && rule.lacks_guard_of(&other.rule)
            && (never_wins || other.precedence() < entry.precedence())
            && serves(other, method.as_str())
    })
}

fn at_backend(entry: &Entry, path: &str) -> Option<CanonicalPath> {
    let new = entry.rule.spec.filters.path.as_ref();
    filters::rewrite(canonical(path).ok()?, &entry.spec.path, new).ok()
}

/// Whether a JSON request that matches `entry` may become a call of `method`.
fn serves(entry: &Entry, method: &str) -> bool {
    let Some(transcoder) = entry.rule.transcoder() else { return false };
    let spec = &entry.spec;
    match at_backend(entry, &spec.path) {
        Some(path) if spec.kind != PathMatch::Regex => {
            transcoder.serves(method, spec.method, path.as_str(), spec.kind == PathMatch::Prefix)
        }
        // A regular expression is taken to match every path.
        _ => transcoder.serves(method, spec.method, "/", true),
    }
}
