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

impl HttpLabels {
    /// The label settings of `metrics`; `None` if all have their defaults.
    ///
    /// # Errors
    /// Describes the first invalid pattern.
    pub(crate) fn new(metrics: &Metrics) -> Result<Option<Self>, String> {
        let listed = metrics.path_matching.as_deref().unwrap_or_default();
        let has_methods = !metrics.exclude_verbs.unwrap_or_default();
        if metrics.increased_cardinality.is_none() && listed.is_empty() && has_methods {
            return Ok(None);
        }
        let mut patterns = Router::new();
        for pattern in listed {
            let bad = |error: &dyn std::fmt::Display| {
                format!("metrics.http.pathMatching: {pattern} is not used: {error}")
            };
            if !pattern.starts_with('/') {
                return Err(bad(&"it must begin with a slash"));
            }
            // As in Dapr, `{name...}` matches the rest of the path, and so does a trailing slash.
            let route = pattern.replace("{$}", "");
            let route = match route.rsplit_once('{') {
                Some((head, name)) if name.ends_with("...}") => format!("{head}{{*rest}}"),
                _ => route,
            };
            let below = (pattern.ends_with('/')).then(|| format!("{route}{{*rest}}"));
            for route in [Some(route), below].into_iter().flatten() {
                patterns.insert(route, pattern.as_str().into()).map_err(|error| bad(&error))?;
            }
        }
        Ok(Some(Self { whole: metrics.increased_cardinality, patterns, has_methods }))
    }

    /// The path as a label.
    pub(crate) fn path(&self, route: &'static str, path: &str) -> LabelValue {
        match (self.patterns.at(path), self.whole) {
            (Ok(found), _) => LabelValue::from(found.value),
            (Err(_), None) => route.into(),
            (Err(_), Some(true)) => LabelValue::shared(&without_keys(path)),
            (Err(_), Some(false)) => "".into(),
        }
    }
}

/// The path as Dapr labels it: without the keys of state and secrets, and without the ids of actors.
fn without_keys(path: &str) -> String {
    let segments: Vec<&str> = path.trim_start_matches('/').splitn(6, '/').collect();
    match segments[..] {
        [version, block @ ("state" | "secrets"), name, ..] => format!("/{version}/{block}/{name}"),
        [version, "actors", kind, _, what, ..] => format!("/{version}/actors/{kind}/{{id}}/{what}"),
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
    fn defaults_need_no_labels_and_bad_patterns_fail() {
        assert!(HttpLabels::new(&Metrics::default()).unwrap().is_none());
        let path_matching = Some(vec!["GET /a".to_owned()]);
        assert!(HttpLabels::new(&Metrics { path_matching, ..Metrics::default() }).is_err());
    }
}
