//! The text of a scrape.

use super::{Metrics, Served};
use http::{Method, StatusCode};
use std::time::Duration;

#[test]
fn exact_names_and_one_type_line_each() {
    let metrics = Metrics::new(None, "0.0.0");
    for app in ["a", "b"] {
        let app = metrics.for_app(app, "");
        app.http_served(
            &Served {
                method: &Method::GET,
                path: "/v1.0/state/{store}/{key}",
                status: StatusCode::OK,
                request_bytes: None,
                response_bytes: Some(7),
                took: Duration::from_micros(1500),
            },
            "/v1.0/state/statestore/k",
        );
        app.component_ready("statestore");
    }

    let text = metrics.text();
    let expected = concat!(
        "dapr_http_server_response_count{app_id=\"a\",method=\"GET\",",
        "path=\"/v1.0/state/{store}/{key}\",status=\"200\"} 1\n"
    );
    assert!(text.contains(expected), "{text}");
    assert!(text.contains("# TYPE dapr_http_server_response_count counter\n"), "{text}");
    assert_eq!(text.matches("# TYPE dapr_http_server_latency histogram").count(), 1);
    assert!(text.contains("dapr_http_server_latency_bucket{le=\"2.0\",app_id=\"b\""), "{text}");
    assert!(
        text.contains("dapr_runtime_component_init_total{app_id=\"a\",component=\"statestore\"} 1")
    );
    assert!(!text.contains("_total_total"));
    assert!(text.contains("_bucket{le=\"+Inf\",app_id="), "{text}");

    // A counter has the same name in its type line and in its value lines.
    for head in text.lines().filter_map(|line| line.strip_prefix("# TYPE ")) {
        let (name, kind) = head.split_once(' ').unwrap();
        let value =
            |line: &str| line.starts_with(name) && line[name.len()..].starts_with(['{', ' ']);
        assert!(
            kind == "histogram" || text.lines().any(value) || !text.contains(&format!("\n{name}")),
            "{name}"
        );
    }
}

#[test]
fn label_values_beyond_the_limit_are_aggregated() {
    let metrics = Metrics::new(None, "0.0.0");
    let app = metrics.for_app("a", "");
    for number in 0..1_000 {
        app.component_ready(&format!("type-{number}"));
    }
    let text = metrics.text();
    let lines = text.lines().filter(|line| line.starts_with("dapr_runtime_component_init_total"));
    let counts: Vec<u64> =
        lines.map(|line| line.rsplit(' ').next().unwrap().parse().unwrap()).collect();
    assert_eq!((counts.len(), counts.iter().sum::<u64>()), (201, 1_000));
    assert!(text.contains("component=\"other\"} 800"), "{text}");
}

#[test]
fn the_configuration_controls_labels_and_error_codes() {
    let metrics = Metrics::new(None, "0.0.0");
    let app = metrics.for_app("a", "");
    app.configure(&outrigger_resources::Metrics {
        record_error_codes: Some(false),
        exclude_verbs: Some(true),
        path_matching: Some(vec!["/orders/{id}".to_owned()]),
        ..outrigger_resources::Metrics::default()
    })
    .unwrap();
    app.failed("state", "ERR_STATE_GET");

    let served = Served {
        method: &Method::GET,
        path: "/route",
        status: StatusCode::OK,
        request_bytes: None,
        response_bytes: None,
        took: Duration::ZERO,
    };
    app.http_served(&served, "/orders/7");

    let text = metrics.text();
    let counted = r#"_request_count{app_id="a",method="",path="/orders/{id}",status="200"} 1"#;
    assert!(text.contains(counted), "{text}");
    assert!(!text.contains("ERR_STATE_GET"));
}

#[test]
fn labels_have_the_values_that_dashboards_query() {
    let metrics = Metrics::new(None, "0.0.0");
    let app = metrics.for_app("a", "");
    app.failed("invoke", "ERR_DIRECT_INVOKE");
    app.failed("state", "ERR_MALFORMED_REQUEST");
    app.grpc_served("/s/m", tonic::Code::NotFound, Duration::ZERO);
    app.component_failed("state.redis", "store");

    let text = metrics.text();
    for expected in [
        r#"category="service-invocation",error_code="ERR_DIRECT_INVOKE"} 1"#,
        r#"category="common",error_code="ERR_MALFORMED_REQUEST"} 1"#,
        r#"grpc_server_status="NotFound"} 1"#,
        r#"component="state.redis",componentName="store",reason="init"} 1"#,
        "\nprocess_start_time_seconds 1",
        "\nprocess_virtual_memory_bytes ",
    ] {
        assert!(text.contains(expected), "{expected}\nin\n{text}");
    }
}
