//! How long does `outrigger check` take, and how does that grow with the system?

use crate::{
    process::{Folder, binary},
    report::{Figure, median, time},
};
use anyhow::{Result, ensure};
use std::{fs, process::Command, time::Instant};

const ROUNDS: usize = 5;

/// The documents of one app, in which `ID` stands for its id.
const DOCUMENTS: [&str; 10] = [
    "{apiVersion: dapr.io/v1alpha1, kind: Component, metadata: {name: ID-db}, scopes: [ID], spec: {type: state.outrigger}}",
    "{apiVersion: dapr.io/v1alpha1, kind: Component, metadata: {name: ID-bus}, spec: {type: pubsub.outrigger, metadata: [{name: publishingScopes, value: ID=ID-done}]}}",
    "{apiVersion: dapr.io/v1alpha1, kind: Subscription, metadata: {name: ID}, scopes: [ID], spec: {pubsubname: ID-bus, topic: ID-done, route: /done}}",
    "{apiVersion: dapr.io/v1alpha1, kind: Resiliency, metadata: {name: ID}, spec: {policies: {timeouts: {ID: 1s}}, targets: {apps: {ID: {timeout: ID}}}}}",
    "{apiVersion: dapr.io/v1alpha1, kind: WorkflowAccessPolicy, metadata: {name: ID}, scopes: [ID]}",
    "{apiVersion: dapr.io/v1alpha1, kind: HTTPEndpoint, metadata: {name: ID-bank}, spec: {baseUrl: 'https://bank.example'}}",
    "{apiVersion: outrigger.dev/v1, kind: Saga, metadata: {name: ID}, scopes: [ID], spec: {steps: [{name: pay, call: {app: ID-bank, path: /pay}}]}}",
    "{apiVersion: outrigger.dev/v1, kind: RoutePolicy, metadata: {name: ID}, spec: {apiKey: {}}}",
    "{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: ID}, spec: {rules: [{matches: [{path: {value: /ID}}], backendRefs: [{name: ID}]}]}}",
    "{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: ID-admin}, spec: {rules: [{matches: [{path: {value: /ID/admin}}], filters: [{type: ExtensionRef, extensionRef: {name: ID}}], backendRefs: [{name: ID}]}]}}",
];

pub(crate) fn run() -> Result<Vec<Figure>> {
    let small = nanoseconds(1_000)?;
    let large = nanoseconds(10_000)?;
    let figure = Figure::new("`outrigger check`, 1,000 documents", time(small));
    let growth = format!("10,000: {}, {:.1} times as long", time(large), large / small);
    Ok(vec![figure.beside(growth).goal("under 1 s", small < 1e9)])
}

/// The time for a run file whose apps have so many documents together, each in a file of its own.
fn nanoseconds(documents: usize) -> Result<f64> {
    let home = Folder::new()?;
    let resources = home.path().join("resources");
    fs::create_dir(&resources)?;
    let mut run_file = "version: 1\napps:\n".to_owned();
    for app in 0..documents / DOCUMENTS.len() {
        let id = format!("app-{app}");
        run_file += &format!("- {{appID: {id}, appDirPath: ., command: [app]}}\n");
        for (number, document) in DOCUMENTS.iter().enumerate() {
            fs::write(resources.join(format!("{id}-{number}.yaml")), document.replace("ID", &id))?;
        }
    }
    fs::write(home.path().join("dapr.yaml"), run_file)?;
    let mut times = Vec::new();
    for _ in 0..ROUNDS {
        let began = Instant::now();
        let output = Command::new(binary()?).arg("check").arg(home.path()).output()?;
        times.push(began.elapsed().as_secs_f64() * 1e9);
        ensure!(output.status.success(), "the check has failed with {}", output.status);
    }
    Ok(median(times))
}
