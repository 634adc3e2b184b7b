//! The example of the manual's Kubernetes page.

use crate::harness::{APP_IMAGE, Namespace, until};
use anyhow::{Context, Result, ensure};

const PAGE: &str = include_str!("../../docs/operate/kubernetes.md");

#[test]
fn the_example_saves_and_reads_its_value() -> Result<()> {
    let block = PAGE.split("```").find_map(|part| part.strip_prefix("yaml\n"));
    let manifest = block.context("the page has no manifest")?.replace("busybox", APP_IMAGE);
    let namespace = Namespace::create("manual")?;
    assert_eq!(namespace.apply(manifest)?, "");
    let cart = namespace.ready_pod("app=cart")?;
    namespace.wait("component/statestore", |it| it["status"]["loaded"] == "1/1")?;
    until("the app prints the value", || {
        let log = cart.logs("app")?;
        ensure!(log.contains("\"a kettle\""), "{log}");
        Ok(())
    })
}
