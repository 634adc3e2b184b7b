//! The webhooks for pods and their templates. What a sidecar looks like is up to [`Inject`].

use crate::{
    admission::{Verdict, served_object},
    api::{self, ApiError},
    context::Context,
    definitions::COMPONENT,
};
use base64::{Engine, prelude::BASE64_STANDARD};
use outrigger_kubernetes::connection::Connection;
use serde_json::{Value, json};
use std::error::Error;

/// Adds sidecars to pods. The binary implements it, with the code of `outrigger k8s inject`.
pub trait Inject: Send + Sync {
    /// Whether the pod asks for containers that the Components of its namespace describe.
    fn needs_components(&self, pod: &Value) -> bool;

    /// Changes `pod` if it asks for a sidecar. Returns warnings, or the reason to refuse the pod.
    fn inject(
        &self,
        pod: &mut Value,
        connection: &Connection,
        components: &[Value],
    ) -> Result<Vec<String>, Box<dyn Error + Send + Sync>>;
}

/// The `response` to the `request` for a new pod.
pub(crate) async fn review_pod(
    context: &Context,
    injector: &dyn Inject,
    request: &Value,
) -> Result<Value, ApiError> {
    let Some(mut pod) = served_object(context, request).await? else {
        return Ok(Verdict::default().into_response());
    };
    let original = pod.clone();
    let verdict = inject(context, injector, api::namespace(&original), &mut pod).await?;
    let is_changed = verdict.refusal.is_none() && pod != original;
    let mut response = verdict.into_response();
    if is_changed {
        let patch = json!(json_patch::diff(&original, &pod));
        response["patchType"] = "JSONPatch".into();
        response["patch"] = BASE64_STANDARD.encode(patch.to_string()).into();
        context.metrics.injections.inc();
    }
    Ok(response)
}

/// Warns about the pods that `workload` will have. The warnings for the pods themselves go to the controller that creates them,
/// where nobody reads them.
pub(crate) async fn review_workload(
    context: &Context,
    injector: &dyn Inject,
    workload: &Value,
) -> Result<Verdict, ApiError> {
    let spec = workload.pointer("/spec/jobTemplate/spec").unwrap_or(&workload["spec"]);
    let mut pod = spec["template"].clone();
    // Only the pods of a StatefulSet have a name when they are admitted.
    if workload["kind"] == "StatefulSet" && pod["metadata"].is_object() {
        pod["metadata"]["name"] = format!("{}-0", api::name(workload)).into();
    }
    let Verdict { refusal, mut warnings } =
        inject(context, injector, api::namespace(workload), &mut pod).await?;
    warnings.extend(refusal.map(|reason| format!("its pods will be refused: {reason}")));
    Ok(Verdict { refusal: None, warnings })
}

async fn inject(
    context: &Context,
    injector: &dyn Inject,
    namespace: &str,
    pod: &mut Value,
) -> Result<Verdict, ApiError> {
    let components = if injector.needs_components(pod) {
        context.api.list(COMPONENT, namespace).await?
    } else {
        Vec::new()
    };
    Ok(match injector.inject(pod, &context.connection(), &components) {
        Ok(warnings) => Verdict { refusal: None, warnings },
        Err(reason) => Verdict { refusal: Some(reason.to_string()), warnings: Vec::new() },
    })
}
