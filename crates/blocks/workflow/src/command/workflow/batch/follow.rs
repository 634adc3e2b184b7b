//! Follows a batch to its end with a progress bar, and reports its result.

use crate::api::batches::{
    GetWorkflowBatch,
    messages::{BatchFailure, BatchState, WorkflowBatch},
};
use crate::batch::Verb;
use outrigger_command::{
    Context, Outcome,
    client::Client,
    failure::{Exit, Failure},
    output,
    progress::ProgressBar,
    signals::Signals,
    target::ClientArgs,
};
use outrigger_kernel::World;
use outrigger_server::http::Operation;
use std::{process::ExitCode, time::Duration};

const POLL_MIN: Duration = Duration::from_millis(20);
const POLL_MAX: Duration = Duration::from_millis(500);
/// After how long without progress the bar says what a batch may be waiting for.
const STANDSTILL: Duration = Duration::from_secs(15);

/// Waits for the end of the batch `id`. A signal ends only the waiting.
pub(crate) async fn follow(
    client: &Client,
    id: &str,
    mut signals: Signals,
    client_args: &ClientArgs,
    context: &Context,
) -> Outcome {
    let timeout = client_args.runtime.port.timeout;
    let ended = tokio::select! {
        ended = until_ended(client, id, timeout, &*context.world) => ended,
        signal = signals.end() => {
            output::note(&how_to_follow(id, client_args));
            return Ok(signal.exit().into());
        }
    };

    let batch = ended.map_err(|failure| match failure.exit() {
        Exit::NotFound => failure,
        _ => failure.help(how_to_follow(id, client_args)),
    })?;
    note_each(&batch.errors);

    let ending = match (batch.state, &batch.reason) {
        (BatchState::Completed, _) => String::new(),
        (_, Some(reason)) => format!("; cancelled, since {reason}"),
        (_, None) => "; cancelled".to_owned(),
    };
    let summary = format!("{}: {}{ending}", batch.action, counts(&batch));
    output::done(client_args.output.format(), &summary, "batchID", &batch);
    if batch.skipped > 0 {
        output::note(why_skipped(&batch.action));
    }
    let has_succeeded = batch.state == BatchState::Completed && batch.failed == 0;
    Ok(if has_succeeded { ExitCode::SUCCESS } else { Exit::Failed.into() })
}

/// Prints a line for each instance.
pub(crate) fn note_each(failures: &[BatchFailure]) {
    for failure in failures {
        output::note(&format!("{}: {}", failure.id, failure.error).replace(char::is_control, " "));
    }
}

fn why_skipped(action: &str) -> &'static str {
    match Verb::ALL.into_iter().find(|verb| verb.name() == action) {
        Some(Verb::Retry) => {
            "The skipped instances needed no retry when their turn came, usually because they had been retried with a parent or child. \
             `outrigger workflow failures` shows what is left."
        }
        Some(Verb::Resume) => {
            "The skipped instances were not suspended. One that an error has paused needs `outrigger workflow retry`."
        }
        Some(Verb::Suspend) => {
            "The skipped instances had ended, were suspended already, or no longer matched."
        }
        Some(Verb::Purge) => {
            "The skipped instances had not ended, or had been purged with a parent."
        }
        _ => "The skipped instances had ended, or no longer matched, when their turn came.",
    }
}

/// Says that the batch goes on without this command, and which commands reach it.
pub(crate) fn how_to_follow(id: &str, client_args: &ClientArgs) -> String {
    let runtime = &client_args.runtime;
    let mut target = id.to_owned();
    if let Some(app) = &runtime.app_id {
        target.push_str(&format!(" --app-id {}", output::shell_value(app)));
    } else if let Some(port) = runtime.port.http_port {
        target.push_str(&format!(" --dapr-http-port {port}"));
    }
    format!(
        "The batch goes on. Follow it with `outrigger workflow batch wait {target}`, or stop it with `outrigger workflow batch cancel {target}`."
    )
}

/// Polls the batch. The runtime may be unreachable for `timeout`, as during a restart.
async fn until_ended(
    client: &Client,
    id: &str,
    timeout: Duration,
    world: &dyn World,
) -> Result<WorkflowBatch, Failure> {
    let began = world.mono();
    let mut bar = ProgressBar::default();
    let mut pause = POLL_MIN;
    let mut answered_at = began;
    let mut moved_at = began;
    let mut counted_before = 0;
    loop {
        let client = client.within(timeout);
        match GetWorkflowBatch::call(&client, [id]).send(&format!("batch {id}")).await {
            Ok(batch) if batch.ended_at.is_some() => return Ok(batch),
            Ok(batch) => {
                answered_at = world.mono();
                let counted = batch.done + batch.skipped + batch.failed;
                if std::mem::replace(&mut counted_before, counted) != counted {
                    moved_at = answered_at;
                }

                let more = if batch.is_total_complete { "" } else { "+" };
                let text = if answered_at.since(moved_at) < STANDSTILL {
                    format!("{} of {}{more}", counts(&batch), batch.total)
                } else {
                    format!("{counted} of {}{more}; waiting for workers or the store", batch.total)
                };
                let share = counted as f64 / batch.total.max(1) as f64;
                bar.show(share, &text, answered_at.since(began));
            }
            Err(failure)
                if matches!(failure.exit(), Exit::Unavailable | Exit::Timeout | Exit::Failed)
                    && world.mono().since(answered_at) < timeout => {}
            Err(failure) => return Err(failure),
        }
        world.sleep(pause).await;
        pause = (pause + pause / 4).min(POLL_MAX);
    }
}

fn counts(batch: &WorkflowBatch) -> String {
    format!("{} done, {} skipped, {} failed", batch.done, batch.skipped, batch.failed)
}
