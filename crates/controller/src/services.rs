//! The headless Service `ID-dapr` of each app. Sidecars do not use it, but ingresses and Prometheus do.
//!
//! A Service of that name that another program has made, such as Dapr's operator, is left alone.

use crate::{
    api::{self, ApiError, SERVICE, items},
    context::Context,
    status::{self, EventType},
    watch::{Selection, Watched, any_changed},
};
use outrigger_kubernetes::names::{
    APP_ID_LABEL, DIRECT_PORT, ENABLED_ANNOTATION, GRPC_PORT, HTTP_PORT, MANAGED_BY_LABEL, MANAGER,
    METRICS_PORT, RESOURCES_VOLUME,
};
use outrigger_resources::spellings;
use serde_json::{Value, json};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// Lists the annotations that we have set, which tells them from those of other programs.
const OWN_ANNOTATIONS: &str = "outrigger.dev/annotations";
/// The least time between two passes.
const PAUSE: Duration = Duration::from_millis(250);
const RETRY_INTERVAL: Duration = Duration::from_secs(15);

pub(crate) fn start(context: &Arc<Context>) {
    drop(context.world.spawn("services", Box::pin(maintain(Arc::clone(context)))));
}

async fn maintain(context: Arc<Context>) {
    let mut workloads = context.workloads.clone();
    // Dapr's Services have this label too.
    let labelled =
        Selection { labels: Some(format!("{ENABLED_ANNOTATION}=true")), ..Selection::default() };
    let mut services = context.api.watch(SERVICE, labelled);
    let mut namespaces = context.namespaces.clone();
    let mut leader = context.leader.clone();
    loop {
        if context.is_leader() && services.is_synced() && workloads.iter().all(Watched::is_synced) {
            reconcile(&context, &workloads, &services).await;
        }
        context.world.sleep(PAUSE).await;
        tokio::select! {
            () = any_changed(&mut workloads) => {}
            () = services.changed() => {}
            () = namespaces.changed() => {}
            Ok(()) = leader.changed() => {}
            () = context.world.sleep(RETRY_INTERVAL) => {}
        }
    }
}

/// The app id of a workload that needs a Service.
fn served_id(workload: &Value) -> Option<&str> {
    let pod = &workload["spec"]["template"];
    let has_own_sidecar =
        items(&pod["spec"]["volumes"]).iter().any(|volume| volume["name"] == RESOURCES_VOLUME);
    let is_deleted = !workload["metadata"]["deletionTimestamp"].is_null();
    if has_own_sidecar || is_deleted || switch(pod, ENABLED_ANNOTATION) != Some(true) {
        return None;
    }
    annotation(pod, APP_ID_LABEL)
}

async fn reconcile(context: &Context, workloads: &[Watched], services: &Watched) {
    // Several workloads may share an app id, as during a canary release.
    let mut owners = BTreeMap::<_, Vec<_>>::new();
    for workload in workloads.iter().flat_map(Watched::all) {
        if let Some(id) = served_id(&workload) {
            let key = (api::namespace(&workload).to_owned(), format!("{id}-dapr"));
            owners.entry(key).or_default().push(workload);
        }
    }

    for service in services.all() {
        owners
            .entry((api::namespace(&service).to_owned(), api::name(&service).to_owned()))
            .or_default();
    }

    for ((namespace, name), owners) in owners {
        if !context.is_leader() || !context.namespaces.is_served(&namespace) {
            continue;
        }

        let existing = services.get(&namespace, &name);
        // After a conflict, either the watch is behind or the name is taken.
        if let Err(error) = write(context, &name, &owners, existing.as_deref()).await
            && !error.is_conflict()
        {
            let message = format!("cannot write the Service {namespace}/{name}: {error}");
            tracing::warn!("{message}");
            if let Some(owner) = owners.first() {
                status::event(context, owner, EventType::Warning, "ServiceFailed", &message).await;
            }
        }
    }
}

async fn write(
    context: &Context,
    name: &str,
    owners: &[Arc<Value>],
    existing: Option<&Value>,
) -> Result<(), ApiError> {
    let api = &context.api;
    match (service(name, owners), existing) {
        (_, Some(existing)) if existing["metadata"]["labels"][MANAGED_BY_LABEL] != MANAGER => {
            Ok(())
        }
        (Some(wanted), Some(existing)) => match updated(existing, &wanted) {
            Some(updated) => api.replace(SERVICE, &updated).await.map(drop),
            None => Ok(()),
        },
        (Some(wanted), None) => api.create(SERVICE, &wanted).await.map(drop),
        (None, Some(existing)) => api.delete(SERVICE, existing).await,
        (None, None) => Ok(()),
    }
}

/// `existing` with our fields as `wanted`, if that changes anything.
fn updated(existing: &Value, wanted: &Value) -> Option<Value> {
    let mut service = existing.clone();
    if let Some(annotations) = service["metadata"]["annotations"].as_object_mut() {
        for key in annotation(existing, OWN_ANNOTATIONS).unwrap_or_default().split(',') {
            annotations.remove(key);
        }
    }
    json_patch::merge(&mut service, wanted);
    (service != *existing).then_some(service)
}

fn service(name: &str, owners: &[Arc<Value>]) -> Option<Value> {
    let workload = owners.first()?;
    let id = served_id(workload)?;
    let pod = &workload["spec"]["template"];
    let number = |key, default: u16| {
        annotation(pod, key).and_then(|text| text.parse().ok()).unwrap_or(default)
    };
    let grpc = number("dapr.io/grpc-port", GRPC_PORT);
    let direct = number("dapr.io/internal-grpc-port", DIRECT_PORT);
    let metrics = number("dapr.io/metrics-port", METRICS_PORT);
    let ports = [
        ("dapr-http", 80, HTTP_PORT, "http"),
        ("dapr-grpc", grpc, grpc, "grpc"),
        ("dapr-internal", direct, direct, "tls"),
        ("dapr-metrics", metrics, metrics, "http"),
    ]
    .map(|(name, port, target, protocol)| {
        json!({ "name": name, "port": port, "targetPort": target, "protocol": "TCP", "appProtocol": protocol })
    });

    Some(json!({
        "metadata": {
            "namespace": api::namespace(workload),
            "name": name,
            "labels": { ENABLED_ANNOTATION: "true", MANAGED_BY_LABEL: MANAGER },
            "annotations": service_annotations(pod, id, metrics),
            "ownerReferences": Vec::from_iter(owners.iter().map(|owner| api::owner_reference(owner))),
        },
        "spec": { "clusterIP": "None", "selector": { APP_ID_LABEL: id }, "ports": ports },
    }))
}

fn service_annotations(pod: &Value, id: &str, metrics_port: u16) -> Value {
    let port = metrics_port.to_string();
    let mut annotations: BTreeMap<_, _> = annotation(pod, "dapr.io/sidecar-svc-annotations")
        .unwrap_or_default()
        .split(',')
        .filter_map(|pair| pair.split_once('='))
        .map(|(key, value)| (key.trim(), value.trim()))
        .collect();
    annotations.insert(APP_ID_LABEL, id);
    if switch(pod, "dapr.io/enable-metrics").unwrap_or(true) {
        annotations.extend([
            ("prometheus.io/probe", "true"),
            ("prometheus.io/scrape", "true"),
            ("prometheus.io/port", port.as_str()),
            ("prometheus.io/path", "/"),
        ]);
    }

    let keys = Vec::from_iter(annotations.keys().copied()).join(",");
    let mut annotations = json!(annotations);
    annotations[OWN_ANNOTATIONS] = keys.into();
    annotations
}

fn annotation<'a>(object: &'a Value, key: &str) -> Option<&'a str> {
    object["metadata"]["annotations"][key].as_str().map(str::trim).filter(|text| !text.is_empty())
}

fn switch(object: &Value, key: &str) -> Option<bool> {
    spellings::switch(annotation(object, key)?).ok()
}

#[cfg(test)]
mod tests {
    use super::{Arc, Value, json, service, updated};
    use crate::trimmed::trim;

    fn service_of(changes: &Value) -> Option<Value> {
        let mut pod = json!({ "metadata": { "annotations": { "dapr.io/enabled": "true", "dapr.io/app-id": "shop" } } });
        json_patch::merge(&mut pod, changes);
        let mut workload = json!({ "spec": { "template": pod } });
        trim(&mut workload);
        service("shop-dapr", &[Arc::new(workload)])
    }

    #[test]
    fn only_workloads_that_get_their_sidecar_from_the_controller_have_a_service() {
        assert!(service_of(&json!({})).is_some());
        assert!(
            service_of(&json!({ "metadata": { "annotations": { "dapr.io/enabled": "false" } } }))
                .is_none()
        );
        assert!(
            service_of(&json!({ "spec": { "volumes": [{ "name": "outrigger-resources" }] } }))
                .is_none()
        );
    }

    #[test]
    fn an_update_removes_our_old_annotations_and_keeps_those_of_others() {
        let wanted = service_of(&json!({})).unwrap();
        let annotations = json!({ "dapr.io/sidecar-svc-annotations": "team = a" });
        let mut existing =
            service_of(&json!({ "metadata": { "annotations": annotations } })).unwrap();
        assert_eq!(existing["metadata"]["annotations"]["team"], "a");
        existing["metadata"]["annotations"]["cloud"] = "theirs".into();
        let new = updated(&existing, &wanted).unwrap();
        assert!(new["metadata"]["annotations"]["team"].is_null());
        assert_eq!(new["metadata"]["annotations"]["cloud"], "theirs");
        assert_eq!(updated(&new, &wanted), None);
    }
}
