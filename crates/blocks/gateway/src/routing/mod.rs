//! Chooses the rule of a request, and refuses a request that could reach a guarded backend by another spelling of its path.
//!
//! The server and `outrigger route explain` both call [`choose`], and then [`refuse_bypass`].

mod json_guard;

use crate::{
    matching::{Entry, RequestView},
    path::readings,
    refusal::Refusal,
    rule::Rule,
    table::Site,
};
use http::HeaderName;
use outrigger_calls::{BadPath, CanonicalPath};
use outrigger_server::FoldedPath;
use std::sync::Arc;

/// The match for a request. `varies` gets the headers on which that has depended.
pub(crate) fn choose<'a>(
    site: &'a Site,
    asked: &RequestView<'_>,
    varies: &mut Vec<HeaderName>,
    has_policies: bool,
) -> Result<&'a Entry, Refusal> {
    let entry = site.hosts.find(asked, varies).ok_or_else(Refusal::no_route)?;
    // It is the rule that tells gRPC from HTTP here, since a client can claim any content type.
    if has_policies && !entry.rule.is_grpc && is_spelling_of_guarded(site, asked, entry) {
        return Err(Refusal::malformed(
            "the path is another spelling of one that has its own route",
        ));
    }
    if asked.is_grpc && json_guard::is_avoided(site, asked, entry) {
        return Err(Refusal::no_route());
    }
    Ok(entry)
}

/// Whether the folded path has a narrower rule than `entry`, with a further guard. Many servers ignore case, parameters and a final
/// slash, so such a spelling must not get past the policy of the plain one.
fn is_spelling_of_guarded(site: &Site, asked: &RequestView<'_>, entry: &Entry) -> bool {
    let is_plain = !asked.path.ends_with('/')
        && !asked.path.bytes().any(|byte| byte.is_ascii_uppercase() || b";%".contains(&byte));
    if is_plain && site.folded_guards.0.is_empty() {
        return false;
    }

    for folding in FoldedPath::all(asked.path) {
        let path = &format!("/{}", folding.as_str());
        let folded = RequestView { path, ..*asked };
        let others =
            [&site.hosts, &site.folded_guards].map(|hosts| hosts.find(&folded, &mut Vec::new()));
        if let Some(other) = others.into_iter().flatten().min_by_key(|other| other.precedence())
            && other.precedence() < entry.precedence()
            && entry.rule.lacks_guard_of(&other.rule)
        {
            return true;
        }
    }
    false
}

/// Refuses a request for `path`, which has matched `entry`, if a backend could take it for one that the routes keep from it.
pub(crate) fn refuse_bypass(
    site: &Site,
    asked: &RequestView<'_>,
    path: &CanonicalPath,
    entry: &Entry,
) -> Result<(), Refusal> {
    let Some(ambiguity) = path.ambiguity() else { return Ok(()) };
    if asked.is_grpc {
        return Err(Refusal::malformed(BadPath::NotGrpc));
    }

    let refusal =
        || Refusal::malformed(format!("{ambiguity}, which could lead past a rule of the gateway"));
    if entry.rule.policies.iter().any(|policy| policy.judges_paths()) {
        return Err(refusal());
    }
    for reading in readings(path).map_err(Refusal::malformed)? {
        let other = choose(site, &RequestView { path: &reading, ..*asked }, &mut Vec::new(), true);
        if !other.is_ok_and(|other| allows_as_much(&other.rule, &entry.rule)) {
            return Err(refusal());
        }
    }
    Ok(())
}

/// Whether `other` sends a request wherever `rule` does, and has no further policy.
fn allows_as_much(other: &Rule, rule: &Rule) -> bool {
    let has_backend =
        |name| other.backends.iter().any(|backend| backend.weight > 0 && backend.name == name);
    let has_policy = |policy| rule.policies.iter().any(|applied| Arc::ptr_eq(applied, policy));
    rule.backends.iter().all(|backend| backend.weight == 0 || has_backend(backend.name.as_str()))
        && other.policies.iter().all(has_policy)
        && other.spec.filters.path == rule.spec.filters.path
}
