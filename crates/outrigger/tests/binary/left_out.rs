//! A build without the connectors' features: `cargo xtask test --long first-run`.

use crate::harness::Sandbox;
use std::net::TcpListener;

fn component(type_name: &str, setting: &str, value: &str) -> String {
    format!(
        "apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata: {{name: shop}}\n\
         spec: {{type: {type_name}, version: v1, metadata: [{{name: {setting}, value: '{value}'}}]}}\n"
    )
}

/// Checks that the command is refused, and told how to build `feature` in.
fn assert_refused(sandbox: &Sandbox, arguments: &[&str], feature: &str) {
    let output = sandbox.output(arguments);
    let printed = String::from_utf8_lossy(&output.stderr);
    let words = printed.split_whitespace().collect::<Vec<_>>().join(" ");
    assert_eq!(output.status.code(), Some(2), "{printed}");
    assert!(words.contains("OUTR-0012"), "{printed}");
    assert!(words.contains(&format!("--no-default-features --features {feature}`")), "{printed}");
}

const RUN: [&str; 9] = [
    "run",
    "--dapr-http-port=0",
    "--dapr-grpc-port=0",
    "--metrics-port=0",
    "--data-dir=data",
    "--resources-path",
    "resources",
    "--",
    "true",
];

#[test]
fn a_component_of_any_block_is_refused_with_the_command_that_builds_it_in() {
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = server.local_addr().unwrap().to_string();
    for (type_name, setting, feature) in [
        ("state.redis", "redisHost", "redis"),
        ("state.cassandra", "hosts", "cassandra"),
        ("pubsub.kafka", "brokers", "kafka"),
        ("pubsub.jetstream", "natsURL", "nats"),
        ("pubsub.rabbitmq", "hostname", "rabbitmq"),
        ("bindings.postgresql", "connectionString", "postgres"),
        ("secretstores.hashicorp.vault", "vaultAddr", "vault"),
        ("secretstores.kubernetes", "defaultNamespace", "kubernetes"),
    ] {
        let sandbox = Sandbox::new();
        sandbox.file("resources/shop.yaml", &component(type_name, setting, &address));
        assert_refused(&sandbox, &RUN, feature);
        let doctor = sandbox.output(&["doctor", "--resources-path", "resources"]).stdout;
        assert!(String::from_utf8_lossy(&doctor).contains(&format!("the feature `{feature}`")));
    }
}

#[test]
fn a_component_whose_data_is_in_redis_does_not_fall_back_to_the_embedded_store() {
    let sandbox = Sandbox::new();
    sandbox.file("resources/shop.yaml", &component("state.redis", "redisHost", "127.0.0.1:1"));
    assert!(sandbox.output(&RUN).status.success(), "nothing listens, as in a tutorial");
    // As a complete build records it.
    sandbox.file("data/served-outside.txt", "shop\n");
    assert_refused(&sandbox, &RUN, "redis");
}

#[test]
fn a_store_in_postgresql_is_refused() {
    let sandbox = Sandbox::new();
    let store = "--store=postgres://shop@127.0.0.1:1/shop";
    assert_refused(&sandbox, &["run", store, "--", "true"], "postgres");
    assert_refused(&sandbox, &["restore", "backup", store], "postgres");
}
