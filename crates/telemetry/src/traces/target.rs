//! Trace export targets and sampling: from OpenTelemetry's variables, which win, or from `tracing` of a Configuration.

use outrigger_command::Environment;
use outrigger_resources::{OtelProtocol, Tracing};
use outrigger_server::trace::Sampling;
use percent_encoding::percent_decode_str;
use std::{collections::BTreeMap, time::Duration};

/// Default timeout of an export.
pub(super) const EXPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// What stands for the timeout 0, which means no limit. All later spans wait behind an export, so there has to be one.
const EXPORT_TIMEOUT_UNLIMITED: Duration = Duration::from_secs(300);
/// Default share of new traces that is sampled, unless environment variables name a collector.
const SAMPLING_RATE: f64 = 0.0001;

/// A destination for spans.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// A collector, over gRPC.
    OtlpGrpc(Collector),
    /// A collector, over HTTP.
    OtlpHttp(Collector),
    /// Zipkin at this URL.
    Zipkin(String),
    /// The runtime's own log.
    Log,
}

/// A collector that speaks OTLP.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Collector {
    /// `http(s)://host:port`, and the path where HTTP is spoken.
    pub endpoint: String,
    /// Sent with every batch.
    pub headers: BTreeMap<String, String>,
    /// How long one export may take.
    pub timeout: Option<Duration>,
}

/// A variable of OpenTelemetry asks for an export that the runtime does not have.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnsupportedExport {
    /// The name of an exporter.
    #[error(
        "traces are not exported: OTEL_TRACES_EXPORTER is {0:?}, not otlp, zipkin, console or none"
    )]
    Exporter(String),
    /// The name of a protocol for OTLP.
    #[error(
        "traces are not exported: OTEL_EXPORTER_OTLP_PROTOCOL is {0:?}, not grpc or http/protobuf"
    )]
    Protocol(String),
}

/// Where spans go according to the variables and `tracing`.
///
/// # Errors
/// When a configured exporter or protocol is not supported.
pub fn targets(
    environment: &Environment,
    tracing: &Tracing,
) -> Result<Vec<Target>, UnsupportedExport> {
    let is = |name: &str, word: &str| {
        environment.get(name).is_some_and(|value| value.eq_ignore_ascii_case(word))
    };
    // `always_off` also drops traces that callers have sampled, so there is nothing to export.
    if is("OTEL_SDK_DISABLED", "true") || is("OTEL_TRACES_SAMPLER", "always_off") {
        return Ok(Vec::new());
    }
    if !by_variables(environment) {
        return Ok(by_configuration(tracing));
    }

    let named = environment.get("OTEL_TRACES_EXPORTER").unwrap_or("otlp").split(',').map(str::trim);
    let named = named.filter(|name| *name != "none");
    named
        .map(|name| match name {
            "otlp" => otlp(environment),
            "console" | "logging" => Ok(Target::Log),
            "zipkin" => {
                let url = environment.get("OTEL_EXPORTER_ZIPKIN_ENDPOINT");
                Ok(Target::Zipkin(url.unwrap_or("http://localhost:9411/api/v2/spans").to_owned()))
            }
            other => Err(UnsupportedExport::Exporter(other.to_owned())),
        })
        .collect()
}

fn by_variables(environment: &Environment) -> bool {
    ["OTEL_TRACES_EXPORTER", "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "OTEL_EXPORTER_OTLP_ENDPOINT"]
        .iter()
        .any(|name| environment.get(name).is_some())
}

fn otlp(environment: &Environment) -> Result<Target, UnsupportedExport> {
    let variable = |what: &str| {
        let for_traces = environment.get(&format!("OTEL_EXPORTER_OTLP_TRACES_{what}"));
        for_traces.or_else(|| environment.get(&format!("OTEL_EXPORTER_OTLP_{what}")))
    };
    let headers = variable("HEADERS").unwrap_or_default().split(',').filter_map(|pair| {
        let (name, value) = pair.split_once('=')?;
        let value = percent_decode_str(value.trim()).decode_utf8_lossy().into_owned();
        Some((name.trim().to_owned(), value))
    });
    let timeout = variable("TIMEOUT").and_then(|text| text.parse().ok()).map(Duration::from_millis);
    let timeout =
        timeout.map(|timeout| if timeout.is_zero() { EXPORT_TIMEOUT_UNLIMITED } else { timeout });
    let collector = |endpoint: String| Collector { endpoint, headers: headers.collect(), timeout };
    match variable("PROTOCOL").unwrap_or("grpc").to_ascii_lowercase().as_str() {
        "grpc" => {
            let endpoint = variable("ENDPOINT").unwrap_or("http://localhost:4317");
            let scheme = match variable("INSECURE") {
                _ if endpoint.contains("://") => "",
                Some(insecure) if insecure.eq_ignore_ascii_case("true") => "http://",
                _ => "https://",
            };
            Ok(Target::OtlpGrpc(collector(format!("{scheme}{endpoint}"))))
        }
        "http/protobuf" => {
            // The endpoint for traces is a complete URL; the one for all signals is a base URL.
            let whole = environment.get("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT");
            let endpoint = whole.map_or_else(
                || {
                    let base = variable("ENDPOINT").unwrap_or("http://localhost:4318");
                    format!("{}/v1/traces", base.trim_end_matches('/'))
                },
                ToOwned::to_owned,
            );
            Ok(Target::OtlpHttp(collector(endpoint)))
        }
        other => Err(UnsupportedExport::Protocol(other.to_owned())),
    }
}

fn by_configuration(tracing: &Tracing) -> Vec<Target> {
    let non_empty =
        |address: &Option<String>| address.clone().filter(|address| !address.is_empty());
    let otel = &tracing.otel;
    let collector = non_empty(&otel.endpoint_address).map(|address| {
        let scheme = if otel.is_secure.unwrap_or(true) { "https" } else { "http" };
        let has_scheme = address.contains("://");
        let endpoint = if has_scheme { address } else { format!("{scheme}://{address}") };
        let headers = otel.headers.clone().unwrap_or_default();
        let timeout = Some(otel.timeout.unwrap_or(EXPORT_TIMEOUT));
        let collector = Collector { endpoint, headers, timeout };
        match otel.protocol {
            Some(OtelProtocol::Http) => {
                // A path in the address replaces the default one.
                let has_path =
                    collector.endpoint.splitn(4, '/').nth(3).is_some_and(|p| !p.is_empty());
                let endpoint = collector.endpoint.trim_end_matches('/');
                let endpoint =
                    if has_path { endpoint.to_owned() } else { format!("{endpoint}/v1/traces") };
                Target::OtlpHttp(Collector { endpoint, ..collector })
            }
            _ => Target::OtlpGrpc(collector),
        }
    });

    let zipkin = non_empty(&tracing.zipkin_address).map(Target::Zipkin);
    let log = tracing.stdout.unwrap_or_default().then_some(Target::Log);
    [collector, zipkin, log].into_iter().flatten().collect()
}

/// Which traces to sample: by the sampler's variables, else `tracing.samplingRate`, else all if variables name a
/// collector and 1 in 10,000 if not. Only a sampler that is not `parentbased_` overrides the callers' decisions.
pub fn sampling(environment: &Environment, tracing: &Tracing) -> Sampling {
    let sampler = environment.get("OTEL_TRACES_SAMPLER").unwrap_or_default();
    let ratio = || environment.get("OTEL_TRACES_SAMPLER_ARG").and_then(|text| text.parse().ok());
    let share = match sampler.trim_start_matches("parentbased_") {
        "always_on" => Some(1.0),
        "always_off" => Some(0.0),
        "traceidratio" => Some(ratio().unwrap_or(1.0_f64).clamp(0.0, 1.0)),
        _ => None,
    };

    let rate = share.or(tracing.sampling_rate);
    let usual = if by_variables(environment) { 1.0 } else { SAMPLING_RATE };
    Sampling {
        rate: rate.unwrap_or(usual),
        overrules_callers: matches!(sampler, "always_on" | "traceidratio"),
    }
}

#[cfg(test)]
mod tests {
    use super::{Collector, Target, sampling, targets};
    use outrigger_command::Environment;
    use outrigger_resources::{Otel, OtelProtocol, Tracing};

    fn otel(address: &str, secure: Option<bool>) -> Tracing {
        let otel = Otel {
            endpoint_address: Some(address.to_owned()),
            is_secure: secure,
            ..Otel::default()
        };
        Tracing { otel, ..Tracing::default() }
    }

    type Variables = &'static [(&'static str, &'static str)];

    /// The export targets as short strings.
    fn resolved(pairs: &[(&str, &str)], tracing: &Tracing) -> Vec<String> {
        let targets = targets(&Environment::of(pairs), tracing).unwrap();
        let short = |target| match target {
            Target::OtlpGrpc(Collector { endpoint, .. }) => format!("grpc {endpoint}"),
            Target::OtlpHttp(Collector { endpoint, .. }) => format!("http {endpoint}"),
            Target::Zipkin(url) => format!("zipkin {url}"),
            Target::Log => "log".to_owned(),
        };
        targets.into_iter().map(short).collect()
    }

    #[test]
    fn by_variables() {
        const AT: (&str, &str) = ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://x:4318/");
        let nothing = Tracing::default();
        let configured = otel("h:4317", None);
        let cases: [(Variables, &[&str]); 10] = [
            (&[], &[]),
            (&[AT], &["grpc http://x:4318/"]),
            (&[AT, ("OTEL_EXPORTER_OTLP_PROTOCOL", "GRPC")], &["grpc http://x:4318/"]),
            (
                &[AT, ("OTEL_EXPORTER_OTLP_PROTOCOL", "http/protobuf")],
                &["http http://x:4318/v1/traces"],
            ),
            (
                &[
                    ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "http://x/t"),
                    ("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL", "http/protobuf"),
                ],
                &["http http://x/t"],
            ),
            (&[AT, ("OTEL_TRACES_EXPORTER", "none")], &[]),
            (&[AT, ("OTEL_SDK_DISABLED", "true")], &[]),
            (&[AT, ("OTEL_TRACES_SAMPLER", "always_off")], &[]),
            (&[("OTEL_TRACES_EXPORTER", "otlp")], &["grpc http://localhost:4317"]),
            (
                &[("OTEL_TRACES_EXPORTER", "console, zipkin")],
                &["log", "zipkin http://localhost:9411/api/v2/spans"],
            ),
        ];
        for (pairs, expected) in cases {
            assert_eq!(resolved(pairs, &nothing), expected, "{pairs:?}");
        }
        assert_eq!(resolved(&[("OTEL_TRACES_EXPORTER", "none")], &configured), [""; 0]);
        assert_eq!(resolved(&[AT], &configured), ["grpc http://x:4318/"]);

        let unlimited = Environment::of(&[AT, ("OTEL_EXPORTER_OTLP_TIMEOUT", "0")]);
        let found = targets(&unlimited, &nothing).unwrap();
        assert!(
            matches!(&found[..], [Target::OtlpGrpc(it)] if it.timeout > Some(super::EXPORT_TIMEOUT))
        );
        let unknown = Environment::of(&[AT, ("OTEL_EXPORTER_OTLP_PROTOCOL", "http/json")]);
        assert!(targets(&unknown, &nothing).is_err());
    }

    #[test]
    fn by_configuration() {
        assert_eq!(resolved(&[], &otel("h:4317", None)), ["grpc https://h:4317"]);
        assert_eq!(resolved(&[], &otel("h:4317", Some(false))), ["grpc http://h:4317"]);
        let mut all = otel("h:4318", Some(false));
        all.otel.protocol = Some(OtelProtocol::Http);
        all.zipkin_address = Some("http://z/api/v2/spans".to_owned());
        all.stdout = Some(true);
        let expected = ["http http://h:4318/v1/traces", "zipkin http://z/api/v2/spans", "log"];
        assert_eq!(resolved(&[], &all), expected);
        all.otel.endpoint_address = Some("h/own".to_owned());
        assert_eq!(resolved(&[], &all)[0], "http http://h/own");
    }

    #[test]
    fn samplers() {
        let resolved = |pairs: &[(&str, &str)], configured| {
            let tracing = Tracing { sampling_rate: configured, ..Tracing::default() };
            let resolved = sampling(&Environment::of(pairs), &tracing);
            ((resolved.rate * 10_000.0).round(), resolved.overrules_callers)
        };
        assert_eq!(resolved(&[], None), (1.0, false));
        assert_eq!(resolved(&[], Some(0.5)), (5_000.0, false));
        assert_eq!(resolved(&[("OTEL_EXPORTER_OTLP_ENDPOINT", "x")], None), (10_000.0, false));

        for (sampler, rate, overrules_callers) in [
            ("always_on", 10_000.0, true),
            ("traceidratio", 2_500.0, true),
            ("parentbased_always_on", 10_000.0, false),
            ("parentbased_always_off", 0.0, false),
            ("parentbased_traceidratio", 2_500.0, false),
        ] {
            let variables = [("OTEL_TRACES_SAMPLER", sampler), ("OTEL_TRACES_SAMPLER_ARG", "0.25")];
            assert_eq!(resolved(&variables, Some(0.5)), (rate, overrules_callers), "{sampler}");
        }
    }
}
