//! An order as a workflow of the `orders` service, with the official SDK for Rust: reserve, charge, hand over to shipping.
//! When the payment is refused, the reservation is undone and the order is cancelled.
//!
//! Each step calls a service and is retried until it succeeds, since a killed service restarts soon.

use super::{
    steps::{EVENT, STEPS, Step},
    web::{Dapr, TRACEPARENT},
};
use anyhow::{Context, Result};
use dapr_durabletask::{
    api::{DurableTaskError, RetryPolicy},
    task::{ActivityOptions, OrchestrationContext},
    worker::{OrchestratorResult, ReconnectPolicy, TaskHubGrpcWorker, WorkerOptions},
};
use serde_json::Value;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// The name of the workflow.
pub(super) const WORKFLOW: &str = "order";

async fn order(context: OrchestrationContext) -> OrchestratorResult {
    let order: Value = context.input()?;
    let retries = RetryPolicy::new(u32::MAX, Duration::from_millis(100));
    let step = |name| {
        let until_done = ActivityOptions::new().with_retry_policy(retries.clone());
        context.call_activity_with_options(name, &order, until_done)
    };
    step("reserve stock").await?;

    let payment = step("charge the card").await?;
    let payment: Value = serde_json::from_str(payment.as_deref().unwrap_or_default())?;
    if payment["refused"].is_null() {
        step("order shipping").await?;
    } else {
        step("give back the stock").await?;
        step("cancel the order").await?;
    }
    Ok(None)
}

/// Runs the workflow's code and its steps for the runtime on `grpc_port`, until the process ends.
pub(super) async fn work(grpc_port: u16, dapr: Dapr) -> Result<()> {
    let soon = ReconnectPolicy::new().with_initial_delay(Duration::from_millis(100));
    let options = WorkerOptions::new().with_reconnect_policy(soon);
    let mut worker =
        TaskHubGrpcWorker::with_options(&format!("http://127.0.0.1:{grpc_port}"), options);
    worker.registry_mut().add_named_orchestrator(WORKFLOW, order);
    for Step { name, service, method, .. } in STEPS.into_iter().filter(|step| step.method != EVENT)
    {
        let dapr = dapr.clone();
        worker.registry_mut().add_named_activity(name, move |_, input| {
            let dapr = dapr.clone();
            async move {
                let order: Value = serde_json::from_str(input.as_deref().unwrap_or_default())?;
                let trace = order["traceparent"].as_str().unwrap_or_default().to_owned();
                let response = TRACEPARENT.scope(trace, dapr.invoke(service, method, &order)).await;
                match response.map_err(|error| DurableTaskError::Other(error.to_string()))? {
                    (status, response) if status.is_success() => Ok(Some(response.to_string())),
                    (_, error) => Err(DurableTaskError::Other(error.to_string())),
                }
            }
        });
    }
    worker.start(CancellationToken::new()).await.context("the workflow's worker has ended")
}
