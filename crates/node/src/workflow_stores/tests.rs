//! The refusals that need no server.

use crate::Node;
use outrigger_command::Environment;
use outrigger_kernel::TokioWorld;
use outrigger_settings::{
    Layers,
    app::AppSettings,
    node::{ComponentsMode, NodeSettings},
    read_environment,
};
use std::{fs, sync::Arc};

const PASSWORD: &str = "hunter2";

/// Plans the start with these entries. In their values, `DOWN` stands for a server that does not run.
async fn plan(entries: &[(&str, &str)]) -> Result<(), String> {
    let folder = tempfile::tempdir().unwrap();
    let down = format!("host={} user=shop password={PASSWORD}", folder.path().display());
    let mut source = "apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata: {name: workflows}\n\
                      spec:\n  type: workflow.outrigger\n  version: v1\n  metadata:\n"
        .to_owned();
    for (name, value) in entries {
        let value = value.replace("DOWN", &down);
        source.push_str(&format!("  - {{name: '{name}', value: '{value}'}}\n"));
    }
    let file = folder.path().join("resources.yaml");
    fs::write(&file, source).unwrap();

    let environment = Environment::of(&[("OUTRIGGER__DATA__EPHEMERAL", "true")]);
    let mut layers = Layers::default();
    read_environment(&mut layers, &environment).unwrap();
    let mut app = AppSettings::read(&layers, "shop", false).unwrap();
    app.resources = vec![file];
    let mut settings = NodeSettings::read(&layers, &environment, ComponentsMode::Auto).unwrap();
    settings.is_dry_run = true;
    let node = Node::open(settings, environment, TokioWorld::new(), Arc::new(|_, _| {}));
    node.open_store_for_dry_run().await.unwrap();
    Box::pin(node.plan(&app)).await.map(drop).map_err(|failure| failure.to_string())
}

#[tokio::test]
async fn wrong_entries_are_refused() {
    let long = format!("stores.{}", "a".repeat(64));
    for (entry, value, cause) in [
        ("store.a", "DOWN", "is called stores.NAME"),
        ("Stores.a", "DOWN", "is called stores.NAME"),
        ("stroes.a", "DOWN", "is called stores.NAME"),
        ("stores", "DOWN", "is called stores.NAME"),
        ("store_a", "postgres:///workflows", "is called stores.NAME"),
        ("stores.", "DOWN", "the name of a store"),
        ("stores.A", "DOWN", "the name of a store"),
        ("stores.-a", "DOWN", "the name of a store"),
        (long.as_str(), "DOWN", "the name of a store"),
        ("stores.a", " ", "it is empty"),
    ] {
        let message = plan(&[("stores.first", "DOWN"), (entry, value)]).await.unwrap_err();
        assert!(message.contains(cause) && !message.contains(PASSWORD), "{entry}: {message}");
    }
}

#[cfg(feature = "postgres")]
#[tokio::test]
async fn each_store_needs_its_own_address_but_may_be_down() {
    plan(&[("stores.a", "DOWN dbname=a"), ("stores.eu-1", "DOWN dbname=b")]).await.unwrap();

    let twice = [("stores.a", "DOWN dbname=a"), ("stores.b", "dbname=a DOWN")];
    let message = plan(&twice).await.unwrap_err();
    assert!(message.contains("also the address of the store \"a\""), "{message}");
    assert!(!message.contains(PASSWORD), "{message}");

    let message = plan(&[("stores.a", "db-a:5432")]).await.unwrap_err();
    assert!(message.contains("neither a URL"), "{message}");
}

#[cfg(not(feature = "postgres"))]
#[tokio::test]
async fn a_build_without_postgres_refuses_stores() {
    let message = plan(&[("stores.a", "DOWN")]).await.unwrap_err();
    assert!(message.contains("a store in PostgreSQL is not available"), "{message}");
}
