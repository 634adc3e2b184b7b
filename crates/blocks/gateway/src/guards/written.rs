//! Rules as their documents have them. That includes those which the table of this gateway has left out.

use outrigger_resources::gateway::{GatewayResource, Match, PathMatch, Route, Rule, Spec};

/// A rule with the document that it is in.
#[derive(Clone, Copy)]
pub(super) struct Written<'a> {
    pub(super) document: &'a GatewayResource,
    pub(super) route: &'a Route,
    pub(super) rule: &'a Rule,
}

pub(super) fn rules_of<'a>(documents: &[&'a GatewayResource]) -> impl Iterator<Item = Written<'a>> {
    let routes = documents.iter().filter_map(|document| match &document.spec {
        Ok(Spec::Route(route)) => Some((*document, route)),
        _ => None,
    });
    routes.flat_map(|(document, route)| {
        route.rules.iter().map(move |rule| Written { document, route, rule })
    })
}

/// All that decides which gateways, listeners and hosts get a rule.
pub(super) fn placement(Written { document, route, .. }: Written<'_>) -> String {
    format!(
        "{:?}",
        (&document.head.namespace, &document.head.scopes, &route.parents, &route.hostnames)
    )
}

/// The backends of a rule, each in one spelling.
pub(super) fn backends(rule: &Rule) -> impl Iterator<Item = &str> {
    rule.backends.iter().map(|backend| backend.name.trim_end_matches(".default"))
}

/// Whether `condition` takes only some of the requests that a plain prefix with its path would take.
pub(super) fn is_part_of_its_prefix(condition: &Match) -> bool {
    condition.kind == PathMatch::Exact || condition.method.is_some()
}
