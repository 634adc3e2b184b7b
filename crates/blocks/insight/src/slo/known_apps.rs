//! Whether the apps that an SLO names exist. An SLO of a misspelt app counts nothing, and so never alerts.

use super::status::Slos;
use crate::messages::slos::{SloSpec, SloStatus};
use outrigger_resources::spellings::nearest;
use outrigger_server::{
    Host,
    problems::{ListedProblem, Severity, running_apps},
    registry::forward::local_hosts,
    storage_name,
};
use std::{collections::BTreeSet, sync::Arc};

/// The apps and endpoints that are there now, or that the counts know of: an app may be scaled to zero.
pub(crate) struct KnownApps(BTreeSet<String>);

impl KnownApps {
    /// Uses the counts that the last evaluation of `slos` has read.
    pub(crate) async fn gather(host: &Arc<Host>, slos: &Slos) -> Self {
        let mut names = slos.counted_apps().await;
        names.extend(running_apps(host));
        for host in local_hosts(host) {
            names.extend(host.components.load().endpoints.iter().cloned());
        }
        Self(names)
    }

    /// Adds `namespace` to the plain ids in `spec`. An endpoint has no namespace, so a callee that is known by its plain name stays.
    pub(crate) fn qualify(&self, spec: &mut SloSpec, namespace: &str) {
        let mut apps = Vec::new();
        apps.extend(spec.events.as_mut().map(|events| &mut events.app));
        apps.extend(spec.workflow.as_mut().map(|workflow| &mut workflow.app));
        if let Some(calls) = &mut spec.calls {
            apps.extend(calls.from.as_mut());
            if !self.0.contains(calls.app.trim()) {
                apps.push(&mut calls.app);
            }
        }
        for app in apps.into_iter().filter(|app| !app.contains(['/', '.', ':'])) {
            *app = storage_name(namespace, app.trim());
        }
    }

    /// The problem of `slo`, if it names another app than these.
    pub(crate) fn problem(&self, slo: &SloStatus) -> Option<ListedProblem> {
        let unknown = [&slo.app].into_iter().chain(&slo.from).find(|app| !self.0.contains(*app))?;
        let names = || self.0.iter().map(String::as_str);
        let in_other_namespace =
            names().find(|name| name.rsplit('/').next() == unknown.rsplit('/').next());
        let meant = in_other_namespace.or_else(|| nearest(unknown, names()));
        let advice = meant.map(|name| format!("; did you mean {name}?")).unwrap_or_default();
        let what = format!("the SLO {} names the unknown app {unknown}", slo.name);
        let problem = ListedProblem::new(Severity::Warning, "slo-unknown-app", &slo.app, what)
            .cause(format!("no app of that name is running or has been counted{advice}"))
            .next(format!("outrigger slo show {}", slo.name));
        Some(problem.about("slo", &slo.name))
    }
}

#[cfg(test)]
mod tests {
    use super::{KnownApps, SloSpec, SloStatus};
    use serde_json::json;

    #[test]
    fn only_plain_ids_of_apps_get_the_namespace() {
        let known = KnownApps(["bank".to_owned()].into());
        for (kind, given, expected) in [
            ("calls", "till", "eu/till"),
            ("calls", "bank", "bank"),
            ("calls", "us/till", "us/till"),
            ("calls", "till.us", "till.us"),
            ("events", "bank", "eu/bank"),
            ("workflow", "till", "eu/till"),
        ] {
            let mut spec: SloSpec =
                serde_json::from_value(json!({ kind: { "app": given }, "target": "99%" })).unwrap();
            known.qualify(&mut spec, "eu");
            assert_eq!(json!(spec)[kind]["app"], expected);
        }
    }

    #[test]
    fn an_unknown_app_gets_the_nearest_match() {
        let known = KnownApps(["orders", "eu/till"].map(str::to_owned).into());
        let cause = |app: &str, from: Option<&str>| {
            let slo = SloStatus {
                app: app.to_owned(),
                from: from.map(str::to_owned),
                ..SloStatus::default()
            };
            known.problem(&slo).map(|it| it.cause)
        };
        assert_eq!(cause("orders", Some("eu/till")), None);
        assert!(cause("ordres", None).unwrap().ends_with("did you mean orders?"));
        assert!(cause("orders", Some("till")).unwrap().ends_with("did you mean eu/till?"));
    }
}
