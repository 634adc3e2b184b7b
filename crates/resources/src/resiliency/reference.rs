//! Generates the rows of the reference page and the JSON Schema for editors from the settings of policies.

use super::{
    answers::{CachePolicy, FallbackPolicy, FaultPolicy},
    attempts::{BreakerPolicy, RetryPolicy, TimeoutPolicy},
    kind::PolicyKind,
    limits::{BulkheadPolicy, LoadBalancerPolicy, RateLimitPolicy},
    setting::{REQUIRED, SettingsTable},
    targets::{APP_INBOUND, CACHE_SIZES, COMMON, OUTBOUND, SCOPES},
};
use outrigger_resilience::{HedgeSettings, ThrottleSettings};
use serde_json::{Map, Value, json};

/// The documentation of one setting.
#[derive(Clone, Debug, PartialEq)]
pub struct SettingRow {
    /// Its key; `ejection.interval` is `interval` in the mapping `ejection`.
    pub key: &'static str,
    /// Its type, with the bounds.
    pub kind: String,
    /// Its default, as text.
    pub default: String,
    /// Its description.
    pub means: String,
    schema: Value,
}

/// The settings that policies of a kind have.
#[must_use]
pub fn policy_settings(kind: PolicyKind) -> Vec<SettingRow> {
    match kind {
        PolicyKind::Timeout => rows::<TimeoutPolicy>(),
        PolicyKind::Retry => rows::<RetryPolicy>(),
        PolicyKind::CircuitBreaker => rows::<BreakerPolicy>(),
        PolicyKind::Bulkhead => rows::<BulkheadPolicy>(),
        PolicyKind::RateLimit => rows::<RateLimitPolicy>(),
        PolicyKind::Hedge => rows::<HedgeSettings>(),
        PolicyKind::Throttle => rows::<ThrottleSettings>(),
        PolicyKind::LoadBalancer => rows::<LoadBalancerPolicy>(),
        PolicyKind::Cache => rows::<CachePolicy>(),
        PolicyKind::Fallback => rows::<FallbackPolicy>(),
        PolicyKind::Fault => rows::<FaultPolicy>(),
    }
}

fn rows<T: SettingsTable>() -> Vec<SettingRow> {
    let row = |setting: &super::setting::Setting<T>| {
        let mut settings = T::default();
        let slot = (setting.slot)(&mut settings);
        let default =
            if setting.default.is_empty() { slot.shown() } else { setting.default.into() };
        let means = setting.means.split_whitespace().collect::<Vec<_>>().join(" ");
        SettingRow { key: setting.key, kind: slot.kind(), default, means, schema: slot.schema() }
    };
    T::ROWS.iter().map(row).collect()
}

/// The JSON Schema of resources of kind `Resiliency`.
#[must_use]
pub fn resiliency_schema() -> Value {
    let text = json!({"type": "string"});
    let named = |of: &str| json!({"type": "object", "additionalProperties": {"$ref": format!("#/$defs/{of}")}});
    let groups = PolicyKind::all().map(|kind| (kind.group(), named(kind.key())));
    let names = |kinds: &[PolicyKind]| object(kinds.iter().map(|kind| (kind.key(), text.clone())));
    let cache_size =
        json!({"type": "integer", "minimum": CACHE_SIZES.start(), "maximum": CACHE_SIZES.end()});
    let with = |mut target: Value, more: Vec<(&str, Value)>| {
        for (key, schema) in more {
            target["properties"][key] = schema;
        }
        target
    };

    let scopes = SCOPES.map(|(word, _)| word);
    let all: Vec<PolicyKind> = PolicyKind::all().collect();
    let mut defs = json!({
        "duration": {
            "description": "A number with a unit (500ms, 1h30m), an ISO duration, or bare milliseconds.",
            "type": ["string", "number"],
        },
        "keyBy": {"anyOf": [
            {"enum": ["caller", "route"]},
            with(object([("header", text.clone())]), vec![
                ("caller", json!({"type": "boolean"})), ("route", json!({"type": "boolean"})),
            ]),
        ]},
        "appTarget": with(names(&all), vec![
            ("circuitBreakerCacheSize", cache_size.clone()), ("inbound", names(&APP_INBOUND)),
        ]),
        "actorTarget": with(names(&COMMON), vec![
            ("circuitBreakerCacheSize", cache_size), ("circuitBreakerScope", json!({"enum": scopes})),
        ]),
        "componentTarget": object([("outbound", names(&OUTBOUND)), ("inbound", names(&COMMON))]),
    });
    for kind in PolicyKind::all() {
        defs[kind.key()] = policy_schema(kind);
    }

    // A bare duration is the timeout of an attempt.
    let timeout = defs["timeout"].take();
    defs["timeout"] = json!({"anyOf": [{"$ref": "#/$defs/duration"}, timeout]});

    let targets =
        [("apps", "appTarget"), ("actors", "actorTarget"), ("components", "componentTarget")];
    json!({
        "$schema": "https://json-schema.org/draft/2020-12/schema",
        "title": "Resiliency",
        "type": "object",
        "required": ["apiVersion", "kind", "spec"],
        "properties": {
            "apiVersion": {"const": "dapr.io/v1alpha1"},
            "kind": {"const": "Resiliency"},
            "metadata": {"type": "object"},
            "scopes": {"type": "array", "items": text},
            "spec": object([
                ("policies", object(groups)),
                ("targets", object(targets.map(|(key, of)| (key, named(of))))),
            ]),
        },
        "$defs": defs,
    })
}

/// A mapping of these fields and no others.
fn object<'k>(fields: impl IntoIterator<Item = (&'k str, Value)>) -> Value {
    let fields = fields.into_iter().map(|(key, schema)| (key.to_owned(), schema));
    json!({"type": "object", "properties": fields.collect::<Map<_, _>>(), "additionalProperties": false})
}

fn policy_schema(kind: PolicyKind) -> Value {
    let mut policy = object([]);
    for SettingRow { key, means, default, mut schema, .. } in policy_settings(kind) {
        schema["description"] = means.into();
        let (mapping, name) = match key.split_once('.') {
            None => (&mut policy, key),
            Some((mapping, name)) => (&mut policy["properties"][mapping], name),
        };
        mapping["properties"][name] = schema;
        if default == REQUIRED {
            mapping["required"] = json!([name]);
        }
    }
    policy
}
