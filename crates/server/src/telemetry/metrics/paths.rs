//! The `path` and `method` labels of HTTP metrics, as `metrics.http` of a configuration sets them.
//!
//! By default the path label is the route's template, which costs nothing and has bounded cardinality.

use super::labels::LabelValue;
use matchit::Router;
use outrigger_resources::Metrics;
use std::sync::Arc;

/// `metrics.http` of a configuration.
#[derive(Debug)]
pub(crate) struct HttpLabels {
    /// `increasedCardinality`: `true` labels with each request's path, `false` with an empty path.
    whole: Option<bool>,
    /// `pathMatching`: the patterns by which paths are grouped.
    patterns: Router<Arc<str>>,
    /// The opposite of `excludeVerbs`.
    pub(crate) has_methods: bool,
}

/// A pattern of `pathMatching` that cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("metrics.http.pathMatching: {pattern} is not used: {mistake}")]
pub struct BadPathPattern {
    pattern: String,
    mistake: Mistake,
}

#[derive(Debug, thiserror::Error)]
enum Mistake {
    #[error("it must be a path, without a method")]
    HasMethod,
    #[error(transparent)]
    Route(matchit::InsertError),
}

impl HttpLabels {
    /// The label settings of `metrics`; `None` if all have their defaults.
    ///
    /// # Errors
    /// Describes the first invalid pattern.
    pub(crate) fn new(metrics: &Metrics) -> Result<Option<Self>, BadPathPattern> {
        let listed = metrics.path_matching.as_deref().unwrap_or_default();
        let has_methods = !metrics.exclude_verbs.unwrap_or_default();
        if metrics.increased_cardinality.is_none() && listed.is_empty() && has_methods {
            return Ok(None);
        }

        let mut listed: Vec<String> =
            listed.iter().map(|pattern| format!("/{}", pattern.trim_start_matches('/'))).collect();
        listed.sort_unstable();
        listed.dedup();
        let mut patterns = Router::new();
        for pattern in &listed {
            add(&mut patterns, pattern)
                .map_err(|mistake| BadPathPattern { pattern: pattern.clone(), mistake })?;
        }

        // A path of an app also stands for its invocation, unless that has a pattern of its own.
        for pattern in listed.iter().filter(|pattern| !pattern.starts_with(INVOKE)) {
            drop(add(&mut patterns, &format!("{INVOKE}{{app_id}}/method{pattern}")));
        }
        Ok(Some(Self { whole: metrics.increased_cardinality, patterns, has_methods }))
    }

    /// The pattern that the path of a call matches, unless it is `/`, which matches all.
    pub(super) fn pattern(&self, path: &str) -> Option<&str> {
        let path = format!("/{}", path.trim_start_matches('/'));
        self.patterns
            .at(&path)
            .ok()
            .map(|matched| &**matched.value)
            .filter(|pattern| *pattern != "/")
    }

    /// The path as a label.
    pub(crate) fn path(&self, route: &'static str, path: &str) -> LabelValue {
        let matching = |path: &str| self.patterns.at(path).ok().map(|matched| matched.value.into());
        if let Some(pattern) = matching(path) {
            return pattern;
        }
        let short = without_keys(path);
        matching(&short).unwrap_or_else(|| match self.whole {
            None => route.into(),
            Some(true) => LabelValue::shared(&short),
            Some(false) => "".into(),
        })
    }
}

/// The start of the path of an invocation.
const INVOKE: &str = "/v1.0/invoke/";

/// Adds a pattern. As in Dapr, `{name...}` matches the rest of the path, and so does a trailing slash.
fn add(patterns: &mut Router<Arc<str>>, pattern: &str) -> Result<(), Mistake> {
    if pattern.contains(' ') {
        return Err(Mistake::HasMethod);
    }
    let route = pattern.replace("{$}", "");
    let route = match route.rsplit_once('{') {
        Some((head, name)) if name.ends_with("...}") => format!("{head}{{*rest}}"),
        _ => route,
    };
    let below = (pattern.ends_with('/')).then(|| format!("{route}{{*rest}}"));
    let mut routes = [Some(route), below].into_iter().flatten();
    routes.try_for_each(|route| patterns.insert(route, pattern.into())).map_err(Mistake::Route)
}

/// The path as Dapr labels it: without the keys of state and secrets, and without the ids of actors and workflows.
fn without_keys(path: &str) -> String {
    let segments: Vec<&str> = path.trim_start_matches('/').splitn(6, '/').collect();
    match segments[..] {
        [version, block @ ("state" | "secrets"), name, ..] => format!("/{version}/{block}/{name}"),
        [version, "actors", kind, _, what, ..] => format!("/{version}/actors/{kind}/{{id}}/{what}"),
        [_, "workflows", _, _, "start"] => path.to_owned(),
        [version, "workflows", component, _, ref rest @ ..] => {
            let instance = format!("/{version}/workflows/{component}/{{instanceId}}");
            match rest {
                [] => instance,
                ["raiseEvent", _] => format!("{instance}/raiseEvent/{{eventName}}"),
                [action, ..] => format!("{instance}/{action}"),
            }
        }
        _ => path.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::{HttpLabels, Metrics};

    fn labelled(whole: Option<bool>, patterns: &[&str], path: &str) -> String {
        let patterns = patterns.iter().map(|pattern| (*pattern).to_owned()).collect();
        let metrics = Metrics {
            increased_cardinality: whole,
            path_matching: Some(patterns),
            ..Metrics::default()
        };
        let labels = HttpLabels::new(&metrics).unwrap().expect("it asks for something");
        labels.path("/route", path).parts().0.to_owned()
    }

    #[test]
    fn paths_are_labelled_as_in_dapr() {
        let orders = ["/v1.0/invoke/{app}/method/orders/{id}", "/files/", "/all/{rest...}"];
        let order = "/v1.0/invoke/shop/method/orders/7";
        for whole in [None, Some(true), Some(false)] {
            assert_eq!(labelled(whole, &orders, order), orders[0]);
            assert_eq!(labelled(whole, &orders, "/files/a/b"), "/files/");
            assert_eq!(labelled(whole, &orders, "/all/a/b"), "/all/{rest...}");
        }
        assert_eq!(labelled(None, &orders, "/x"), "/route");
        assert_eq!(labelled(Some(false), &[], order), "");
        assert_eq!(labelled(Some(true), &[], order), order);
        assert_eq!(labelled(Some(true), &[], "/v1.0/state/store/key"), "/v1.0/state/store");
        assert_eq!(
            labelled(Some(true), &[], "/v1.0/actors/t/1/method/m"),
            "/v1.0/actors/t/{id}/method"
        );
    }

    #[test]
    fn a_pattern_covers_the_invocation_of_its_path() {
        let order = "/v1.0/invoke/shop/method/orders/7";
        let label = labelled(Some(false), &["orders/{id}", "/orders/{id}"], order);
        assert_eq!(label, "/v1.0/invoke/{app_id}/method/orders/{id}");
        let own = "/v1.0/invoke/{app}/method/orders/{id}";
        assert_eq!(labelled(Some(false), &["/orders/{id}", own], order), own);
        let store = "/v1.0/state/{store}";
        assert_eq!(labelled(Some(false), &[store], "/v1.0/state/s/key"), store);
    }

    #[test]
    fn the_root_pattern_does_not_hide_the_path_of_a_call() {
        let path_matching = Some(["/", "/orders/{id}"].map(String::from).into());
        let labels = HttpLabels::new(&Metrics { path_matching, ..Metrics::default() });
        let labels = labels.unwrap().unwrap();
        assert_eq!(
            [labels.pattern("pay"), labels.pattern("orders/a")],
            [None, Some("/orders/{id}")]
        );
    }

    #[test]
    fn the_ids_of_workflows_are_no_labels() {
        for (path, label) in [
            ("order/start", "order/start"),
            ("7", "{instanceId}"),
            ("7/purge", "{instanceId}/purge"),
            ("7/raiseEvent/paid", "{instanceId}/raiseEvent/{eventName}"),
        ] {
            let found = labelled(Some(true), &[], &format!("/v1.0/workflows/dapr/{path}"));
            assert_eq!(found, format!("/v1.0/workflows/dapr/{label}"));
        }
    }

    #[test]
    fn defaults_need_no_labels_and_bad_patterns_fail() {
        assert!(HttpLabels::new(&Metrics::default()).unwrap().is_none());
        let path_matching = Some(vec!["GET /a".to_owned()]);
        assert!(HttpLabels::new(&Metrics { path_matching, ..Metrics::default() }).is_err());
    }
}
