//! Closed rules, which keep their requests and respond with 500. If a guarded rule were only left out, a wider rule would serve its
//! requests without the policy.

use super::{
    Planner,
    budget::Budget,
    model::Gateway,
    route::{CLOSED, Route, closed, files_of},
    status::Reason,
};
use crate::{
    api::items,
    gateways::{
        cluster::{pick, text},
        compiler::{Bypass, Mistake},
        documents::Files,
    },
};
use outrigger_gateway::resolved::Resolved;
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;

/// Sorts after every rank that begins with a time.
const LAST_RANK: &str = "~";
/// After so many rounds of closing single paths, whole rules are closed.
const NARROW_ROUNDS_MAX: usize = 8;
/// So they are when the routes that close single paths have filled this room.
const NARROW_BYTES_MAX: usize = 512 << 10;

/// Each match of the rules that ask for a policy, supported or not, with its rule. Null stands for all requests.
pub(super) fn guarded_matches(route: &Route) -> Vec<(&Value, &Value)> {
    let mut guarded = Vec::new();
    for rule in &route.rules {
        let owners = items(&rule["backendRefs"]).iter().chain([rule]);
        let mut filters = owners.flat_map(|owner| items(&owner["filters"]));
        if filters.any(|filter| matches!(text(&filter["type"]), "ExtensionRef" | "ExternalAuth")) {
            let matches = items(&rule["matches"]);
            if matches.is_empty() {
                guarded.push((&Value::Null, rule));
            }
            guarded.extend(matches.iter().map(|condition| (condition, rule)));
        }
    }
    guarded
}

impl Planner<'_> {
    /// What is served in place of an `invalid` route: its `earlier` version, after closed rules for what only the invalid one guards.
    pub(super) fn substitute(
        &mut self,
        gateway: &Gateway<'_>,
        invalid: Route,
        earlier: Option<Route>,
    ) -> Route {
        let mut route = earlier.unwrap_or_else(|| Route {
            rules: Vec::new(),
            needs: Files::new(),
            // The mistake may be in them.
            annotations: Map::new(),
            ..invalid.clone()
        });

        // Such a route asks for its policy in an annotation, so all of it is guarded.
        if invalid.is_tcp() && !invalid.annotations.is_empty() && route.rules.is_empty() {
            let backend = route.missing_tcp_backend();
            route.rules.push(json!({"backendRefs": [backend]}));
            if self.compiler.check(&files_of(gateway, [&route])).is_err() {
                route.rules.clear();
            }
            return route;
        }

        let in_force = Vec::from_iter(
            guarded_matches(&route).into_iter().map(|(condition, _)| condition.clone()),
        );
        for (condition, rule) in guarded_matches(&invalid) {
            if in_force.contains(condition) {
                continue;
            }
            // The mistake may be in the match itself.
            for attempt in [condition.clone(), pick(condition, &["path"])] {
                let mut rule = closed(rule);
                rule["matches"] = if attempt.is_null() { Value::Null } else { json!([attempt]) };
                route.rules.insert(0, rule);
                if self.compiler.check(&files_of(gateway, [&route])).is_ok() {
                    break;
                }
                route.rules.remove(0);
            }
        }
        route
    }

    /// Closes the ways around policies for which files are refused: first only the guarded paths, at the hosts of the open rule. If
    /// that rule still wins, it is closed itself.
    pub(super) fn close_bypasses(
        &mut self,
        gateway: &Gateway<'_>,
        routes: &mut Vec<Route>,
    ) -> Result<(), Mistake> {
        let mut budget = Budget::new(NARROW_BYTES_MAX);
        let mut tried = BTreeSet::new();
        for round in 0.. {
            let bypasses = self.compiler.check(&files_of(gateway, &*routes))?;
            let mut has_changed = false;
            for Bypass { guarded, open, path } in bypasses {
                let find = |path: &str| routes.iter().position(|route| route.path() == path);
                let (Some(guard), Some(rival)) = (find(&guarded.document), find(&open.document))
                else {
                    continue;
                };
                let why =
                    format!("it would serve {path} without the policy of {}", routes[guard].key);
                self.report_dropped(&routes[rival], &why);

                let mut block = Route {
                    key: routes[guard].key.clone(),
                    name: format!("{CLOSED}{}", routes.len()),
                    rules: vec![closed(&pick(&routes[guard].rules[guarded.index], &["matches"]))],
                    resolved: Resolved::default(),
                    needs: Files::new(),
                    ..routes[rival].clone()
                };

                // Where the guarded rule is served too, it must win.
                LAST_RANK.clone_into(&mut block.resolved.rank);
                if round < NARROW_ROUNDS_MAX
                    && tried.insert((guarded, open.clone()))
                    && budget.take(block.files(gateway)).is_ok()
                {
                    routes.push(block);
                    has_changed = true;
                } else {
                    let rule = &mut routes[rival].rules[open.index];
                    let replacement = closed(&pick(rule, &["matches"]));
                    has_changed |= *rule != replacement;
                    *rule = replacement;
                }
            }

            if !has_changed {
                break;
            }
        }
        Ok(())
    }

    fn report_dropped(&mut self, route: &Route, why: &str) {
        // The Gateway API prescribes the first two words.
        let refusal = Reason::UnsupportedValue
            .because(format!("Dropped Rule: a rule responds with 500, since {why}"));
        for (index, conditions) in self.parents.get_mut(&route.key).into_iter().flatten() {
            if route.parents.contains(index)
                && conditions.iter().all(|condition| condition.kind != "PartiallyInvalid")
            {
                conditions.push(refusal.as_condition("PartiallyInvalid", true));
            }
        }
    }
}
