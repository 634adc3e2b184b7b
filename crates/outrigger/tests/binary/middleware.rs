//! Middleware pipelines apply from startup and after a reload; an invalid one fails the start.

use crate::harness::{Sandbox, eventually, http, stderr};

const CONFIGURATION: &str = "\
apiVersion: dapr.io/v1alpha1
kind: Configuration
metadata: {name: c}
spec:
  httpPipeline:
    handlers:
    - {name: routes, type: middleware.http.routerchecker}
  metrics: {enabled: false}
";

fn routes(rule: &str) -> String {
    format!(
        "apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata: {{name: routes}}\nspec:\n  \
         type: middleware.http.routerchecker\n  version: v1\n  metadata:\n  - {{name: rule, value: '{rule}'}}\n"
    )
}

#[test]
fn requests_pass_through_the_configured_middleware() {
    let sandbox = Sandbox::new();
    sandbox.file("config.yaml", CONFIGURATION);
    sandbox.file("resources/routes.yaml", &routes("^/v1.0/metadata"));
    let arguments = ["--ephemeral", "--config", "config.yaml", "--resources-path", "resources"];
    let (_running, port) = sandbox.sidecar(&arguments);
    let status = |path| http(port, "GET", path, "").status;
    let metadata = http(port, "GET", "/v1.0/metadata", "");
    assert!(metadata.status == 200 && metadata.body.contains("middleware.http.routerchecker"));
    assert_eq!(status("/v1.0/secrets/secretstore/HOME"), 400);
    assert_eq!(status("/v1.0/healthz"), 204);
    sandbox.file("resources/routes.yaml", &routes("^/v1.0/none"));
    eventually("the new rule is in force", || status("/v1.0/metadata") == 400);
}

#[test]
fn a_missing_middleware_component_fails_the_start() {
    let sandbox = Sandbox::new();
    sandbox.file("config.yaml", CONFIGURATION);
    sandbox.file("resources/other.yaml", &routes("x").replace("name: routes", "name: other"));
    let arguments = ["sidecar", "--app-id", "a", "--ephemeral", "--dapr-http-port", "0"];
    let more =
        ["--dapr-grpc-port", "0", "--config", "config.yaml", "--resources-path", "resources"];
    let output = sandbox.output(&[&arguments[..], &more].concat());
    let printed = stderr(&output);
    assert!(
        !output.status.success() && printed.contains("handler routes of httpPipeline"),
        "{printed}"
    );
}
