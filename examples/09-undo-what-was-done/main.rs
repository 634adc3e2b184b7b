//! A saga: a workflow of three steps. When one fails, the completed ones are compensated, the last one first.

use dapr::{
    serde_json::to_string,
    workflow::{
        ActivityContext, ActivityContextExt, ActivityOptions, FetchOptions, RegistryExt, Result,
        RetryPolicy, ScheduleOptions, WorkflowClient, WorkflowContext, WorkflowContextExt,
        WorkflowError,
    },
};
use std::{
    sync::atomic::{AtomicU32, Ordering::Relaxed},
    time::Duration,
};

const STEPS: [(&str, &str); 3] = [
    ("book a seat", "give back the seat"),
    ("book a room", "give back the room"),
    ("charge the card", "pay back"),
];

async fn order(ctx: WorkflowContext) -> Result<Option<String>> {
    let trip: String = ctx.get_input_typed()?;
    let mut undo = Vec::new();
    for (step, undone_by) in STEPS {
        if ctx.call_activity("do", step).await.is_err() {
            // Without a limit: what is begun to be undone is undone, however long that takes.
            let until_done = RetryPolicy::new(1_000, Duration::from_millis(100));
            for step in undo.into_iter().rev() {
                let options = ActivityOptions::new().with_input(step);
                let options = options.with_retry_policy(until_done.clone());
                ctx.call_activity_with_options_typed::<()>("do", options).await?;
            }
            return Ok(Some(to_string(&format!("no {trip}, and nothing is left of it"))?));
        }
        undo.push(undone_by);
    }
    Ok(Some(to_string(&format!("{trip} is booked"))?))
}

async fn act(ctx: ActivityContext, input: Option<String>) -> Result<Option<String>> {
    static TRIES: AtomicU32 = AtomicU32::new(0);
    let step: String = ctx.get_input(input.as_deref())?;
    if step == "charge the card" {
        return Err(WorkflowError::Other("the card was refused".to_owned()));
    }
    if step == "give back the seat" && TRIES.fetch_add(1, Relaxed) < 2 {
        return Err(WorkflowError::Other("the airline does not answer".to_owned()));
    }
    println!("{step}");
    Ok(None)
}

#[tokio::main]
async fn main() -> Result<()> {
    let mut client = WorkflowClient::new().await?;
    client.registry_mut().add_workflow("order", order);
    client.registry_mut().add_activity("do", act);
    let worker = client.start_worker().await?;
    let trip = ScheduleOptions::new().with_input("a trip to Oslo");
    let instance = client.schedule_workflow("order", trip).await?;
    let output = FetchOptions::new().with_fetch_payloads(true);
    let timeout = Some(Duration::from_secs(30));
    let state =
        client.wait_for_workflow_completion_with_options(&instance, output, timeout).await?;
    println!("{}", state.serialized_output.unwrap_or_default());
    worker.shutdown().await
}
