//! Tests of the values that are read from valid files.

use super::{cases, read};
use crate::{
    Action, ApiProtocol, Body, BreakerPolicy, BreakerScope, BulkSubscribe, Configuration,
    OtelProtocol, PolicyKind, PolicySettings, Resiliency, Resource, Subscription, ValueSource,
    run_file::{self, LogDestination},
    type_catalog,
};
use outrigger_resilience::Backoff;
use std::{
    path::{Path, PathBuf},
    time::Duration,
};

fn bodies(name: &str) -> Vec<Body> {
    let (resources, _) = crate::parse(&cases().join(name), read(name).as_bytes());
    resources.into_iter().map(|resource: Resource| resource.body).collect()
}

#[test]
fn component() {
    let bodies = bodies("component-good.yaml");
    let [Body::Component(component)] = bodies.as_slice() else { panic!("{bodies:?}") };
    assert_eq!(component.type_name, "state.redis");
    assert_eq!((component.block(), component.version.as_str()), ("state", "v1"));
    assert_eq!(component.ignore_errors, Some(true));
    assert_eq!(component.init_timeout, Duration::from_secs(90));
    assert_eq!(component.secret_store.as_deref(), Some("vault"));
    assert_eq!(component.head.namespace.as_deref(), Some("prod"));
    assert_eq!(component.head.labels["team"], "shop");

    for (name, text) in [
        ("REDISHOST", "localhost:6379"),
        ("redisDB", "0"),
        ("enableTLS", "no"),
        ("servers", r#"["a",{"b":1}]"#),
        ("empty", ""),
    ] {
        assert_eq!(component.literal(name), Some(text), "{name}");
    }

    let secret = ValueSource::Secret { name: "redis".into(), key: "password".into() };
    assert_eq!(component.entry("redisPassword").unwrap().value, secret);
    assert_eq!(component.entry("user").unwrap().value, ValueSource::Env("REDIS_USER".into()));
    assert_eq!(component.entry("redisDB").unwrap().origin.line, 18);
    let addresses = type_catalog::addresses(component);
    assert!(addresses.len() == 1 && addresses[0].is_loopback() && addresses[0].port == 6379);

    for (app, namespace, applies) in [
        ("shop", None, true),
        ("shop", Some(""), true),
        ("shop", Some("prod"), true),
        ("shop", Some("test"), false),
        ("other", Some("prod"), false),
    ] {
        assert_eq!(component.head.applies_to(app, namespace), applies, "{app} {namespace:?}");
    }
}

#[test]
fn subscriptions() {
    let bodies = bodies("subscription.yaml");
    let [Body::Subscription(old), Body::Subscription(new)] = bodies.as_slice() else {
        panic!("{bodies:?}")
    };
    let Subscription { pubsub_name, topic, routes, dead_letter_topic, metadata, bulk, .. } = &**old;
    assert_eq!((pubsub_name.as_str(), topic.as_str()), ("bus", "orders"));
    assert_eq!((routes.rules.len(), routes.default.as_deref()), (0, Some("/orders")));
    assert_eq!(dead_letter_topic.as_deref(), Some("dead"));
    assert_eq!((metadata["rawPayload"].as_str(), bulk), ("true", &None));

    let rule = &new.routes.rules[0];
    assert_eq!((rule.condition.as_str(), rule.path.as_str()), ("event.type == \"a\"", "/a"));
    assert_eq!((new.routes.rules.len(), new.routes.default.as_deref()), (1, Some("/rest")));
    let bulk = BulkSubscribe { max_messages: 10, max_wait: Duration::from_millis(40) };
    assert_eq!(new.bulk, Some(bulk));
}

#[test]
fn resiliency() {
    let bodies = bodies("resiliency.yaml");
    let [Body::Resiliency(resiliency)] = bodies.as_slice() else { panic!("{bodies:?}") };
    let Resiliency { policies, targets, head, .. } = &**resiliency;
    assert!(head.applies_to("shop", None) && !head.applies_to("cart", None));
    let millis = Duration::from_millis;
    let secs = Duration::from_secs;
    let named = |kind, name: &str| &policies[&(kind, name.to_owned())].settings;
    for (name, duration) in [("bare", millis(250)), ("general", secs(5)), ("long", secs(60))] {
        let PolicySettings::Timeout(timeout) = named(PolicyKind::Timeout, name) else { panic!() };
        assert_eq!(timeout.attempt, Some(duration), "{name}");
    }

    let retry = |name| match named(PolicyKind::Retry, name) {
        PolicySettings::Retry(policy) => policy.retry.clone(),
        other => panic!("{other:?}"),
    };
    let steady = retry("steady");
    assert_eq!(steady.backoff, Backoff::Constant { delay: secs(2) });
    assert_eq!(steady.max_retries, Some(10));

    let growing = retry("growing");
    assert_eq!(growing.backoff, Backoff::exponential(millis(500), secs(15)));
    assert_eq!(growing.max_retries, None);
    assert_eq!(growing.matching.http, Some(vec![429..=429, 500..=599]));
    assert_eq!(growing.matching.grpc, Some(vec![1..=1, 4..=6, 14..=14]));
    assert_eq!(retry("DaprBuiltInServiceRetries").backoff, Backoff::Constant { delay: secs(5) });

    let breaker = |name| match named(PolicyKind::CircuitBreaker, name) {
        PolicySettings::CircuitBreaker(breaker) => breaker.clone(),
        other => panic!("{other:?}"),
    };
    let BreakerPolicy { settings, trip, .. } = breaker("simple");
    assert_eq!(
        (settings.max_requests, settings.interval, settings.timeout),
        (2, secs(8), secs(45))
    );
    assert_eq!(trip.as_deref(), Some("consecutiveFailures > 8"));

    let BreakerPolicy { settings, .. } = breaker("plain");
    assert_eq!(
        (settings.max_requests, settings.interval, settings.timeout),
        (1, secs(0), secs(60))
    );
    assert_eq!(targets.apps["cart"].policies.names[&PolicyKind::CircuitBreaker], "simple");
    assert_eq!(targets.apps["cart"].circuit_breaker_cache_size, 50);
    assert_eq!(targets.actors["Ship"].circuit_breaker_scope, BreakerScope::Both);
    assert_eq!(targets.actors["Ship"].circuit_breaker_cache_size, 5000);
    assert_eq!(targets.components["bus"].inbound.names[&PolicyKind::Timeout], "long");
    assert_eq!(targets.components["bus"].outbound.names.get(&PolicyKind::Timeout), None);
}

#[test]
fn http_endpoint() {
    let bodies = bodies("http-endpoint.yaml");
    let [Body::HttpEndpoint(endpoint)] = bodies.as_slice() else { panic!("{bodies:?}") };
    assert_eq!(endpoint.base_url, "https://api.github.com");
    let name = Some("_api._tcp.github.com".to_owned());
    assert_eq!(endpoint.records, crate::EndpointRecords::Srv(name));
    let secrets = |store: &str, name: &str, key: &str| Ok(format!("{store}/{name}/{key}"));
    let headers = crate::resolve_headers(endpoint, &secrets, &|_| None).0;
    assert_eq!(headers["Authorization"], "vault/token/token");
    let tls = crate::resolve_tls(endpoint, &secrets, &|_| None).0;
    assert_eq!(tls.root_ca.as_deref(), Some("PEM"));
    assert_eq!(tls.identity, Some(("vault/tls/crt".into(), "vault/tls/key".into())));
}

fn configuration() -> Configuration {
    let bodies = bodies("configuration-good.yaml");
    let [Body::Configuration(configuration)] = bodies.as_slice() else { panic!("{bodies:?}") };
    (**configuration).clone()
}

#[test]
fn configuration_access_rules() {
    let configuration = configuration();
    let features = configuration.features.as_deref().unwrap();
    assert_eq!((features[0].name.as_str(), features[0].enabled), ("HotReload", false));
    assert!(configuration.api.permits("state", "v1", ApiProtocol::Http));
    assert!(!configuration.api.permits("publish", "v1", ApiProtocol::Http));
    assert!(configuration.api.permits("invoke", "v1", ApiProtocol::Grpc));
    assert!(!configuration.api.permits("shutdown", "v1", ApiProtocol::Grpc));
    assert!(configuration.secret_allowed("vault", "a"));
    assert!(!configuration.secret_allowed("vault", "c"));
    assert!(configuration.secret_allowed("other", "c"));
    assert!(!configuration.component_allowed("state.redis", "v1"));
    assert!(configuration.component_allowed("state.redis", "v2"));
    assert!(!configuration.component_allowed("Bindings.SMTP", "v1"));

    let control = &configuration.access_control;
    assert_eq!(control.trust_domain.as_deref(), Some("shops"));
    let cart = &control.policies.as_ref().unwrap()[0];
    assert_eq!(
        (control.default_action, cart.default_action),
        (Some(Action::Deny), Some(Action::Allow))
    );
    assert_eq!((cart.app_id.as_str(), cart.namespace.as_str()), ("cart", "prod"));
    let operation = &cart.operations[0];
    assert_eq!((operation.name.as_str(), operation.action), ("/op1/*", Action::Deny));
    assert_eq!(operation.verbs, ["GET", "POST"]);
}

#[test]
fn configuration_telemetry_and_other_fields() {
    let configuration = configuration();
    let resolution = &configuration.name_resolution;
    assert_eq!(resolution.configuration.as_ref().unwrap()["ttl"], 10);
    let tracing = &configuration.tracing;
    assert_eq!(tracing.sampling_rate, Some(0.5));
    assert_eq!(tracing.zipkin_address.as_deref(), Some("http://localhost:9411/api/v2/spans"));
    let otel = &tracing.otel;
    assert_eq!(otel.endpoint_address.as_deref(), Some("localhost:4317"));
    assert_eq!((otel.protocol, otel.is_secure), (Some(OtelProtocol::Grpc), Some(false)));
    assert_eq!(otel.headers.as_ref().unwrap()["b"], "x y");
    assert_eq!(otel.timeout, Some(Duration::from_secs(5)));

    let [handler] = configuration.http_pipeline.as_deref().unwrap() else { panic!() };
    assert_eq!(
        (handler.name.as_str(), &*handler.type_name),
        ("limit", "middleware.http.ratelimit")
    );
    assert_eq!((handler.selector[0].1.as_str(), handler.origin.line), ("/a", 28));
    assert_eq!(configuration.feature("HotReload"), Some(false));
    let buckets = configuration.metrics.latency_buckets_ms.as_deref();
    assert_eq!(buckets, Some([1.0, 5.0, 100.0].as_slice()));
    assert_eq!(configuration.mtls.workload_cert_ttl, Some(Duration::from_secs(24 * 3600)));
    assert_eq!(configuration.api_logging.obfuscate_urls, Some(true));
}

#[test]
fn settings_of_dapr_without_effect_are_named() {
    for (spec, field) in [
        ("metrics: {rules: [{name: a, labels: [{name: b, regex: {c: d}}]}]}", "spec.metrics.rules"),
        ("workflow: {stateStore: other}", "spec.workflow.stateStore"),
    ] {
        let source = format!("apiVersion: dapr.io/v1alpha1\nkind: Configuration\nspec: {{{spec}}}");
        let issues =
            Configuration::default().read_file(Path::new("c.yaml"), source.as_bytes(), &|_| None);
        assert!(matches!(&issues[..], [only] if only.message.starts_with(field)), "{issues:?}");
    }
}

#[test]
fn later_configurations_win_field_by_field() {
    let mut configuration = Configuration::default();
    let mut read = |source: &str| {
        let source = format!("apiVersion: dapr.io/v1alpha1\nkind: Configuration\n{source}");
        let env = |name: &str| (name == "RATE").then(|| "0.25".into());
        configuration.read_file(Path::new("c.yaml"), source.as_bytes(), &env)
    };
    read(
        "spec: {tracing: {samplingRate: $RATE, otel: {isSecure: true}}, components: {deny: [state.a, state.b]}}",
    );

    let issues = read(
        "spec:\n  tracing: {otel: {isSecure: false}}\n  metric:\n    enabled: ${GONE}\n  components: {deny: [state.c]}\n",
    );
    let mut codes = Vec::from_iter(issues.iter().map(|issue| issue.code));
    codes.sort_unstable();
    assert_eq!(codes, ["OUTR-0127", "OUTR-0160", "OUTR-0160"]);

    // A document that cannot be used changes nothing.
    assert!(!read("spec: {components: {deny: [state.d]}, tracing: {samplingRate: 2}}").is_empty());
    let tracing = &configuration.tracing;
    assert_eq!((tracing.sampling_rate, tracing.otel.is_secure), (Some(0.25), Some(false)));
    assert_eq!(configuration.components_deny, Some(vec!["state.c".into()]));
    assert_eq!(configuration.origins.len(), 2);
}

#[test]
fn a_later_list_of_limits_replaces_the_earlier_one() {
    let mut configuration = Configuration::default();
    for name in ["Mail", "Ship"] {
        let source = format!(
            "apiVersion: dapr.io/v1alpha1\nkind: Configuration\nmetadata: {{name: c}}\nspec:\n  workflow:\n    \
             activityConcurrencyLimits: [{{name: {name}, maxConcurrent: 5}}]\n"
        );
        configuration.read_file(Path::new("c"), source.as_bytes(), &|_| None);
    }
    let limits = configuration.workflow.named_activities_max;
    assert_eq!(limits.into_iter().collect::<Vec<_>>(), [("Ship".to_owned(), 5)]);
}

#[test]
fn a_configuration_file_needs_a_configuration() {
    let component = "apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata: {name: a}\n\
                     spec: {type: state.redis}\n";
    let issues =
        Configuration::default().read_file(Path::new("c"), component.as_bytes(), &|_| None);
    let codes: Vec<&str> = issues.iter().map(|issue| issue.code).collect();
    assert_eq!(codes, ["OUTR-0139", "OUTR-0139"]);
}

#[test]
fn run_file() {
    let source = read("run-good.yaml");
    let exists = |path: &Path| !path.starts_with("/abs/pay/.dapr");
    let (run_file, issues) =
        run_file::parse(Path::new("/w/shop/dapr.yaml"), source.as_bytes(), &exists, None);
    assert_eq!(issues, []);
    let run_file = run_file.unwrap();
    let [cart, pay] = run_file.apps.as_slice() else { panic!() };
    assert_eq!(cart.app_dir, PathBuf::from("/w/shop/cart"));
    assert_eq!(cart.command, ["python3", "app.py"]);
    let env: Vec<_> = cart.env.iter().map(|(k, v)| format!("{k}={v}")).collect();
    assert_eq!(env, ["A=1", "B=own", "C=true"]);

    let settings_of = |app: &run_file::App| -> Vec<String> {
        app.settings.iter().map(|(key, values)| format!("{key}={}", values.join(","))).collect()
    };
    let expected = [
        "app.health.enabled=true",
        "app.health.interval=3",
        "app.health.path=/ok",
        "app.id=cart",
        "app.max-concurrency=5",
        "app.port=8080",
        "app.protocol=grpc",
        "app.ssl=true",
        "config.paths=/w/shop/cart/cfg.yaml",
        "http.port=3510",
        "limits.body-size=16777216",
        "log.level=warn",
        "resources.paths=/w/shop/cart/own",
        "unix-domain-socket=/tmp/sockets",
    ];
    assert_eq!(settings_of(cart), expected);
    assert_eq!((cart.app_log, pay.app_id.as_str()), (LogDestination::Console, "pay"));

    let expected = [
        "app.health.interval=3",
        "app.id=pay",
        "limits.body-size=2097152",
        "listen-addresses=127.0.0.1,::1",
        "log.level=warn",
        "resources.paths=/w/shared",
    ];
    assert_eq!(settings_of(pay), expected);
}

#[test]
fn an_apps_own_folder_overrides_common_paths() {
    let source = "version: 1\ncommon: {resourcesPath: common, configFilePath: c.yaml}\n\
                  apps: [{appDirPath: a}]\n";
    let (run_file, _) =
        run_file::parse(Path::new("/w/dapr.yaml"), source.as_bytes(), &|_| true, None);
    let app = &run_file.unwrap().apps[0];
    assert_eq!(app.settings["resources.paths"], ["/w/a/.dapr/resources"]);
    assert_eq!(app.settings["config.paths"], ["/w/a/.dapr/config.yaml"]);
}

#[test]
fn tabs_in_json_carriage_returns_and_byte_order_marks() {
    let yaml = "apiVersion: dapr.io/v1alpha1\r\nkind: Component\r\nmetadata:\r\n  name: a\r\n\
                spec:\r\n  type: state.redis\r\n---\r\n";
    let json = "{\n\t\"apiVersion\": \"dapr.io/v1alpha1\",\n\t\"kind\": \"Component\",\n\
                \t\"metadata\": {\n\t\t\"name\": \"a\"\n\t},\n\t\"spec\": {\"type\": \"state.redis\"}\n}\n";
    for source in [yaml.to_owned(), json.to_owned(), format!("\u{feff}{yaml}")] {
        let (resources, issues) = crate::parse(Path::new("x"), source.as_bytes());
        assert_eq!((resources.len(), issues), (1, Vec::new()), "{source:?}");
        assert_eq!(resources[0].head().name, "a");
    }
}

#[test]
fn empty_fields_as_programs_write_them_count_as_absent() {
    let read = |kind: &str, spec: &str| {
        let head = format!("apiVersion: dapr.io/v1alpha1\nkind: {kind}\nmetadata: {{name: n}}");
        let (mut found, issues) =
            crate::parse("r.yaml".as_ref(), format!("{head}\nspec: {spec}").as_bytes());
        assert!(issues.is_empty(), "{issues:?}");
        found.remove(0).body
    };

    let retried = |matching: &str| {
        let spec = format!("{{policies: {{retries: {{r: {{matching: {matching}}}}}}}}}");
        let Body::Resiliency(read) = read("Resiliency", &spec) else { panic!() };
        let settings = &read.policies[&(PolicyKind::Retry, "r".to_owned())].settings;
        let PolicySettings::Retry(policy) = settings else { panic!() };
        (policy.retry.matching.http.clone(), policy.retry.matching.grpc.clone())
    };
    assert_eq!(retried("{httpStatusCodes: '', gRPCStatusCodes: }"), (None, None));
    assert_eq!(
        retried("{httpStatusCodes: '429,', gRPCStatusCodes: ' '}"),
        (Some(vec![429..=429]), None)
    );

    let none = "secretKeyRef: {name: '', key: ''}";
    let entries = format!("[{{name: a, value: v, {none}}}, {{name: b, envRef: B, {none}}}]");
    let spec = format!("{{type: state.redis, metadata: {entries}}}");
    let Body::Component(component) = read("Component", &spec) else { panic!() };
    assert_eq!(component.literal("a"), Some("v"));
    assert_eq!(component.entry("b").unwrap().value, crate::ValueSource::Env("B".to_owned()));
}
