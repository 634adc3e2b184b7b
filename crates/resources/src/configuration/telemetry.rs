//! `tracing` and `metrics` of a configuration.

use super::section::{section, set};
use crate::{
    codes,
    fields::{Fields, Report},
    issue::{Issue, Severity},
};
use percent_encoding::percent_decode_str;
use serde_json::Value;
use std::{borrow::Cow, collections::BTreeMap, time::Duration};

/// `tracing`: which requests are traced and where the spans go.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Tracing {
    /// `samplingRate`: the share of new traces that is recorded, 0 to 1.
    pub sampling_rate: Option<f64>,
    /// `stdout`: spans are written to the output too.
    pub stdout: Option<bool>,
    /// `zipkin.endpointAddress`.
    pub zipkin_address: Option<String>,
    /// `otel`.
    pub otel: Otel,
}

/// `tracing.otel`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Otel {
    /// `endpointAddress`: host and port, without a scheme.
    pub endpoint_address: Option<String>,
    /// `isSecure` (true).
    pub is_secure: Option<bool>,
    /// `protocol`.
    pub protocol: Option<OtelProtocol>,
    /// `headers`: `a=1,b=2`, values percent-decoded.
    pub headers: Option<BTreeMap<String, String>>,
    /// `timeout` of one export; a bare number is milliseconds (10 s).
    pub timeout: Option<Duration>,
}

/// The protocol of span export.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OtelProtocol {
    /// OTLP over gRPC.
    Grpc,
    /// OTLP over HTTP.
    Http,
}

/// `metrics`. The older spelling `metric` is read too; if both set a field, `metrics` wins.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Metrics {
    /// `latencyDistributionBuckets` in milliseconds, ascending.
    pub latency_buckets_ms: Option<Vec<f64>>,
    /// `enabled` (true).
    pub enabled: Option<bool>,
    /// `recordErrorCodes`.
    pub record_error_codes: Option<bool>,
    /// `http.increasedCardinality`: whether HTTP request metrics are labelled with the full path.
    pub increased_cardinality: Option<bool>,
    /// `http.pathMatching`: patterns of paths that are counted together.
    pub path_matching: Option<Vec<String>>,
    /// `http.excludeVerbs`: whether HTTP request metrics omit the method.
    pub exclude_verbs: Option<bool>,
}

pub(super) fn read_tracing(report: &mut Report, fields: &mut Fields<'_>, tracing: &mut Tracing) {
    let rate = match fields.text(report, "samplingRate") {
        Some(_) => fields.number(report, "samplingRate"),
        None => None,
    };
    if rate.is_some_and(|rate| !(0.0..=1.0).contains(&rate)) {
        let message = format!("{} must be between 0 and 1", fields.path_of("samplingRate"));
        report.error(codes::BAD_VALUE, fields.position_of("samplingRate"), message);
    }

    set(&mut tracing.sampling_rate, rate);
    set(&mut tracing.stdout, fields.switch(report, "stdout"));
    section(report, fields, "zipkin", |report, fields| {
        set(&mut tracing.zipkin_address, fields.string(report, "endpointAddress"));
    });
    section(report, fields, "otel", |report, fields| read_otel(report, fields, &mut tracing.otel));
}

fn read_otel(report: &mut Report, fields: &mut Fields<'_>, otel: &mut Otel) {
    let address = fields.text(report, "endpointAddress").map(|address| {
        let bare = address.strip_prefix("https://").or_else(|| address.strip_prefix("http://"));
        bare.unwrap_or(address).to_owned()
    });
    let protocols = [("grpc", OtelProtocol::Grpc), ("http", OtelProtocol::Http)];
    set(&mut otel.endpoint_address, address);
    set(&mut otel.is_secure, fields.switch(report, "isSecure"));
    set(&mut otel.protocol, fields.choice(report, "protocol", &protocols));
    set(&mut otel.headers, read_headers(report, fields));
    set(&mut otel.timeout, fields.duration(report, "timeout", Some(Duration::from_millis(1))));
}

/// `a=1,b=2`, or a list of such parts, or of `{name, value}`, or a mapping.
fn read_headers(report: &mut Report, fields: &mut Fields<'_>) -> Option<BTreeMap<String, String>> {
    let written = fields.get("headers")?.to_json();
    let mut headers = BTreeMap::new();
    for pair in header_parts(&written) {
        let Some((name, value)) = pair else {
            // The part itself is not shown: a value without its name may be a secret.
            let message = format!("{} has a part without a name", fields.path_of("headers"));
            let origin = report.origin(fields.position_of("headers"));
            let issue = Issue::new(Severity::Error, codes::BAD_VALUE, origin, message);
            report.push(issue.remedy("Write name1=value1,name2=value2."));
            continue;
        };
        headers.insert(name, value);
    }
    Some(headers)
}

/// The names and values of the headers; `None` for a part without a name.
fn header_parts(written: &Value) -> Vec<Option<(String, String)>> {
    let text = |value: &Value| match value {
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    let named = |name: &str, value: String| (!name.is_empty()).then(|| (name.to_owned(), value));
    match written {
        Value::Array(parts) => parts.iter().flat_map(header_parts).collect(),
        Value::Object(part) => match (part.get("name"), part.get("value")) {
            (Some(name), Some(value)) => vec![named(text(name).trim(), text(value))],
            _ => part.iter().map(|(name, value)| named(name.trim(), text(value))).collect(),
        },
        plain => {
            let plain = text(plain);
            let parts = plain.split(',').map(str::trim).filter(|part| !part.is_empty());
            let part = |part: &str| {
                let (name, value) = part.split_once('=')?;
                let value = value.trim();
                let decoded = percent_decode_str(value).decode_utf8();
                named(name.trim(), decoded.map_or_else(|_| value.to_owned(), Cow::into_owned))
            };
            parts.map(part).collect()
        }
    }
}

pub(super) fn read_metrics(report: &mut Report, fields: &mut Fields<'_>, metrics: &mut Metrics) {
    set(&mut metrics.enabled, fields.switch(report, "enabled"));
    set(&mut metrics.record_error_codes, fields.switch(report, "recordErrorCodes"));
    section(report, fields, "http", |report, fields| {
        let whole = fields.switch(report, "increasedCardinality");
        set(&mut metrics.increased_cardinality, whole);
        set(&mut metrics.path_matching, fields.texts(report, "pathMatching"));
        set(&mut metrics.exclude_verbs, fields.switch(report, "excludeVerbs"));
    });
    set(&mut metrics.latency_buckets_ms, read_buckets(report, fields));

    let rules = fields.objects(report, "rules").unwrap_or_default();
    if !rules.is_empty() {
        let message =
            format!("{} has no effect: labels are not rewritten", fields.path_of("rules"));
        let origin = report.origin(fields.position_of("rules"));
        let issue = Issue::new(Severity::Warning, codes::NO_EFFECT, origin, message);
        report.push(issue.remedy("Group paths with http.pathMatching."));
    }

    for mut rule in rules {
        rule.required(report, "name");
        for mut label in rule.objects(report, "labels").unwrap_or_default() {
            label.required(report, "name");
            label.text_map(report, "regex");
            label.finish(report);
        }
        rule.finish(report);
    }
}

fn read_buckets(report: &mut Report, fields: &mut Fields<'_>) -> Option<Vec<f64>> {
    const NAME: &str = "latencyDistributionBuckets";
    let texts = fields.texts(report, NAME).filter(|texts| !texts.is_empty())?;
    let parsed: Result<Vec<f64>, _> = texts.iter().map(|text| text.trim().parse()).collect();
    let ascending = |buckets: &Vec<f64>| {
        buckets.iter().all(|b| b.is_finite() && *b > 0.0)
            && buckets.windows(2).all(|pair| pair[0] < pair[1])
    };
    let buckets = parsed.ok().filter(ascending);
    if buckets.is_none() {
        let message = format!("{} must be ascending numbers above 0", fields.path_of(NAME));
        report.error(codes::BAD_VALUE, fields.position_of(NAME), message);
    }
    buckets
}

#[cfg(test)]
mod tests {
    use super::header_parts;
    use serde_json::json;

    #[test]
    fn headers_parse_in_every_notation() {
        let expected = [("a", "1"), ("b", "x y")].map(|(a, b)| Some((a.to_owned(), b.to_owned())));
        for written in [
            json!("a=1, b=x%20y"),
            json!(["a=1", "b=x%20y"]),
            json!([{ "name": "a", "value": 1 }, { "name": "b", "value": "x y" }]),
            json!({ "a": "1", "b": "x y" }),
        ] {
            assert_eq!(header_parts(&written), expected, "{written}");
        }
        assert_eq!(header_parts(&json!("secret")), [None]);
    }
}
