//! The `dapr.io/*` annotations of a pod, and the flags that they stand for.

use super::invalid;
use outrigger_command::failure::Failure;
use outrigger_resources::spellings;
use outrigger_settings::{Layers, Origin, catalogue::ValueType, row};
use serde_json::Value;
use std::{collections::BTreeMap, fmt::Display};

/// Annotations that are settings, with the key of each.
const SETTINGS: [(&str, &str); 27] = [
    ("app-id", "app.id"),
    ("app-port", "app.port"),
    ("app-protocol", "app.protocol"),
    ("app-ssl", "app.ssl"),
    ("app-channel-address", "app.channel-address"),
    ("app-max-concurrency", "app.max-concurrency"),
    ("enable-app-health-check", "app.health.enabled"),
    ("app-health-check-path", "app.health.path"),
    ("app-health-probe-interval", "app.health.interval"),
    ("app-health-probe-timeout", "app.health.timeout"),
    ("app-health-threshold", "app.health.threshold"),
    ("disable-init-endpoints", "app.disable-init-endpoints"),
    ("idempotency-keys", "app.idempotency-keys"),
    ("grpc-port", "grpc.port"),
    ("internal-grpc-port", "peer.direct-port"),
    ("sidecar-listen-addresses", "listen-addresses"),
    ("enable-metrics", "metrics.enabled"),
    ("metrics-port", "metrics.port"),
    ("enable-api-logging", "api.logging"),
    ("max-body-size", "limits.body-size"),
    ("read-buffer-size", "limits.header-size"),
    ("http-max-request-size", "limits.body-size-mb"),
    ("http-read-buffer-size", "limits.header-size-kb"),
    ("log-level", "log.level"),
    ("log-as-json", "log.as-json"),
    ("graceful-shutdown-seconds", "shutdown.grace"),
    ("block-shutdown-duration", "shutdown.block"),
];

/// Annotations by name, without `dapr.io/`. Reading one removes it, so the remaining ones have no effect.
pub(super) struct Annotations {
    values: BTreeMap<String, String>,
    known: Vec<String>,
}

impl Annotations {
    pub(super) fn are_enabled(pod: &Value) -> bool {
        let enabled = text(&pod["metadata"]["annotations"]["dapr.io/enabled"]);
        enabled.is_some_and(|text| spellings::switch(&text).unwrap_or(false))
    }

    /// Reads the annotations of `pod`, and quotes their values in it, since Kubernetes rejects `dapr.io/app-port:
    /// 8080`.
    pub(super) fn of(pod: &mut Value) -> Result<Self, Failure> {
        let mut values = BTreeMap::new();
        let annotations = pod.pointer_mut("/metadata/annotations").and_then(Value::as_object_mut);
        for (key, value) in annotations.into_iter().flatten() {
            let Some(name) = key.strip_prefix("dapr.io/") else { continue };
            let text = text(value).ok_or_else(|| invalid(format!("{key} must be text")))?;
            values.insert(name.to_owned(), text.trim().to_owned());
            *value = text.into();
        }
        values.remove("enabled");
        Ok(Self { values, known: Vec::new() })
    }

    pub(super) fn take(&mut self, name: &str) -> Option<String> {
        self.known.push(name.to_owned());
        self.values.remove(name).filter(|value| !value.is_empty())
    }

    /// Gives the annotation `value`, unless the pod has one.
    #[cfg(feature = "controller")]
    pub(super) fn set_default(&mut self, name: &str, value: String) {
        let value = self.take(name).unwrap_or(value);
        self.values.insert(name.to_owned(), value);
    }

    pub(super) fn parse<T, E: Display>(
        &mut self,
        name: &str,
        parse: impl FnOnce(&str) -> Result<T, E>,
    ) -> Result<Option<T>, Failure> {
        let Some(text) = self.take(name) else { return Ok(None) };
        parse(&text)
            .map(Some)
            .map_err(|why| invalid(format!("dapr.io/{name} cannot be {text:?}")).why(why))
    }

    /// A list such as `A=1,B=2`. A comma that no name follows belongs to the value.
    pub(super) fn pairs(
        &mut self,
        name: &str,
        sign: char,
    ) -> Result<Vec<(String, String)>, Failure> {
        let is_name = |key: &str| {
            !key.is_empty() && key.chars().all(|c| c.is_ascii_alphanumeric() || "_-.".contains(c))
        };
        let pairs = self.parse(name, |text| {
            let mut pairs: Vec<(String, String)> = Vec::new();
            for part in text.trim_end_matches(',').split(',') {
                match (
                    part.trim().split_once(sign).filter(|(key, _)| is_name(key)),
                    pairs.last_mut(),
                ) {
                    (Some((key, value)), _) => pairs.push((key.to_owned(), value.to_owned())),
                    (None, Some((_, value))) => value.extend([",", part]),
                    (None, None) => {
                        return Err(format!(
                            "it must be a comma-separated list of NAME{sign}VALUE"
                        ));
                    }
                }
            }
            Ok(pairs)
        });
        Ok(pairs?.unwrap_or_default())
    }

    /// The sidecar's flags, and the resulting settings. `workload` is the default app id.
    pub(super) fn flags(&mut self, workload: &str) -> Result<(Vec<String>, Layers), Failure> {
        let mut flags = Vec::new();
        let mut layers = Layers::default();
        for (name, key) in SETTINGS {
            let value = match (key, self.take(name)) {
                ("app.id", None) => workload.to_owned(),
                // Dapr's way to ask for the default.
                ("shutdown.grace", Some(value)) if value.starts_with('-') => continue,
                (_, Some(value)) => value,
                (_, None) => continue,
            };

            let setting = row(key);
            let values = value.split(|c| c == ',' && setting.value_type == ValueType::List);
            let values: Vec<String> = values.map(|value| value.trim().to_owned()).collect();
            flags.push(format!("--{}={}", setting.flag, values.join(",")));
            layers.set(setting, values, Origin::Flag(setting.flag.to_owned())).map_err(
                |failure| invalid(format!("dapr.io/{name} cannot be used")).why(failure.what()),
            )?;
        }
        Ok((flags, layers))
    }

    /// A warning for each annotation that was not taken.
    pub(super) fn unused(&self) -> impl Iterator<Item = String> {
        self.values.keys().map(|name| {
            match spellings::nearest(name, self.known.iter().map(String::as_str)) {
                Some(near) => format!("dapr.io/{name} has no effect; did you mean dapr.io/{near}?"),
                None => format!("dapr.io/{name} has no effect"),
            }
        })
    }
}

fn text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Bool(_) | Value::Number(_) => Some(value.to_string()),
        Value::Null => Some(String::new()),
        Value::Array(_) | Value::Object(_) => None,
    }
}
