//! The calls into and out of the namespace that objects give away. Dapr allows them; an isolated namespace needs a grant.

use super::{
    CHANGES, Finding,
    inventory::{Document, Inventory, Workload},
};
use outrigger_controller::api::{self, items};
use outrigger_kernel::AppName;
use outrigger_resources::{Action, AppPolicy, Body, Severity};
use serde_json::Value;
use std::collections::BTreeMap;

struct Call<'a> {
    /// The namespace of the caller.
    from: &'a str,
    to: AppName<'a>,
}

pub(super) fn findings(inventory: &Inventory) -> Vec<Finding> {
    let apps = Vec::from_iter(inventory.apps().chain(&inventory.foreign_apps));
    let names = apps.iter().copied().map(name_of);
    let by_address = BTreeMap::from_iter(
        names.map(|name| (format!("{}.{}", name.id(), name.namespace()), name)),
    );
    let mut findings = Vec::new();
    for app in &apps {
        let from = api::namespace(&app.object);
        for word in settings(inventory, app).into_iter().flat_map(words) {
            let Some(&to) = by_address.get(word) else { continue };
            findings.extend(Call { from, to }.finding(inventory, &app.label, from));
        }
    }

    for document in inventory.documents.iter().chain(&inventory.foreign_documents) {
        for call in in_policies(document, &apps) {
            findings.extend(call.finding(
                inventory,
                &document.label,
                api::namespace(&document.value),
            ));
        }
    }
    findings
}

impl Call<'_> {
    /// A warning if the call enters or leaves the checked namespace. The object `label` of `namespace` shows the call.
    fn finding(&self, inventory: &Inventory, label: &str, namespace: &str) -> Option<Finding> {
        let Self { from, to } = *self;
        if (from == inventory.namespace) == to.is_in(&inventory.namespace) {
            return None;
        }

        let object = if namespace == inventory.namespace {
            label.to_owned()
        } else {
            format!("{label} -n {namespace}")
        };
        let message = format!("the namespace {from} seems to call {}.{}", to.id(), to.namespace());
        let remedy = format!(
            "Move both namespaces together, and allow the call: outrigger namespace grant {} --to {} --calls {}",
            name_in_store(to.namespace()),
            name_in_store(from),
            to.id()
        );
        Some(Finding::new(Severity::Warning, CHANGES, &object, message).remedy(remedy))
    }
}

/// In the store, `default` stands for everything that is not isolated.
fn name_in_store(namespace: &str) -> String {
    let suffix = if namespace == "default" { outrigger_calls::PODS_SUFFIX } else { "" };
    format!("{namespace}{suffix}")
}

fn name_of(app: &Workload) -> AppName<'_> {
    AppName::new(api::namespace(&app.object), app.app_id())
}

fn in_policies<'a>(document: &'a Document, apps: &[&'a Workload]) -> Vec<Call<'a>> {
    let namespace = api::namespace(&document.value);
    match document.body() {
        Some(Body::Resiliency(resiliency)) => {
            let targets = resiliency.targets.apps.keys();
            targets
                .map(|address| Call {
                    from: namespace,
                    to: AppName::from_address(address, namespace),
                })
                .collect()
        }
        Some(Body::Configuration(configuration)) => {
            let policies = configuration.access_control.policies.as_deref().unwrap_or_default();
            let mut calls = Vec::new();
            for &app in apps {
                let to = name_of(app);
                if to.is_in(namespace) && app.configuration().as_ref() == Some(&document.label) {
                    let allowing = policies.iter().filter(|policy| may_allow(policy));
                    calls.extend(allowing.map(|policy| Call { from: &policy.namespace, to }));
                }
            }
            calls
        }
        _ => Vec::new(),
    }
}

fn may_allow(policy: &AppPolicy) -> bool {
    policy.default_action != Some(Action::Deny) || !policy.operations.is_empty()
}

/// The arguments and variables of an app's containers, and the values of the `ConfigMap`s that it uses.
fn settings<'a>(inventory: &'a Inventory, app: &'a Workload) -> Vec<&'a str> {
    let volumes = items(&app.pod()["spec"]["volumes"]);
    let mut maps = Vec::from_iter(volumes.iter().map(|volume| &volume["configMap"]));
    let mut values: Vec<&Value> = Vec::new();
    for container in app.containers() {
        values.extend(items(&container["command"]));
        values.extend(items(&container["args"]));
        for variable in items(&container["env"]) {
            values.push(&variable["value"]);
            maps.push(&variable["valueFrom"]["configMapKeyRef"]);
        }
        maps.extend(items(&container["envFrom"]).iter().map(|source| &source["configMapRef"]));
    }

    if name_of(app).is_in(&inventory.namespace) {
        let data = maps
            .iter()
            .filter_map(|map| inventory.config_maps.get(map["name"].as_str()?)?.as_object());
        values.extend(data.flat_map(|data| data.values()));
    }
    values.into_iter().filter_map(Value::as_str).collect()
}

/// The words that may be `ID.NAMESPACE`. A port stays a part of its word, since `orders.shop:80` is a Service.
fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_ascii_alphanumeric() && !"-.:".contains(c))
}
