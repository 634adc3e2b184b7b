//! A runtime with a saga of three calls, and the app that they go to.

use crate::{
    load::{LoadTarget, Sample},
    process::{Folder, Server, bare, outrigger},
    wire::{Protocol, request},
};
use anyhow::{Result, ensure};
use outrigger_tests::http;
use std::time::Duration;

const SAGA: &str = "
apiVersion: outrigger.dev/v1
kind: Saga
metadata: {name: steps}
spec:
  steps:
    - {name: first, call: {app: shop, path: /add}}
    - {name: second, call: {app: shop, path: /add}, input: '${steps.first}'}
    - {name: third, call: {app: shop, path: /add}, input: '${steps.second}'}
";
const START: &str = "/v1.0-alpha1/sagas/steps/start?waitInSeconds=120";

pub(crate) struct SagaApp {
    pub(crate) server: Server,
    _app: Server,
    _home: Folder,
}

impl SagaApp {
    pub(crate) fn start() -> Result<Self> {
        let home = Folder::new()?;
        let app = bare(&home, "constant")?;
        let saga = home.write("saga.yaml", SAGA)?;
        let port = app.port.to_string();
        let saga = saga.to_string_lossy();
        let server = outrigger(
            &home,
            &["--app-id", "shop", "--app-port", &port, "--resources-path", &saga],
        )?;
        let first = http::send(server.port, "POST", START, &[], b"1")?;
        ensure!(first.json()["runtimeStatus"] == "COMPLETED", "{}", first.text());
        Ok(Self { server, _app: app, _home: home })
    }

    /// Runs sagas in a closed loop.
    pub(crate) fn load(&self, at_once: usize, time: Duration) -> Result<Sample> {
        let bytes = request("POST", START, &[], b"1");
        let target = LoadTarget {
            port: self.server.port,
            protocol: Protocol::Http,
            connections: at_once,
            request: &|_, _| bytes.clone(),
            statuses: &[202],
        };
        target.closed(time)
    }
}
