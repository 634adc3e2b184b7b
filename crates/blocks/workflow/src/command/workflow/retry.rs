//! `outrigger workflow retry`: lets a failed or paused instance go on.

use super::{
    conventions::{COMPONENT, as_json, operator, what},
    many::{Many, Options},
};
use crate::{
    api::retry::{RetriedWorkflow, RetryBody, RetryWorkflow},
    batch::Verb,
};
use outrigger_command::{
    Context, Outcome, output,
    target::{ClientArgs, data, without_from_alias},
};
use outrigger_server::http::Operation;
use std::process::ExitCode;

/// Let failed or paused instances go on under their own ids, without repeating their finished steps.
#[derive(Clone, Debug, clap::Args)]
#[command(mut_arg("app_id", without_from_alias))]
pub(super) struct RetryArgs {
    /// The instances.
    #[arg(value_name = "ID")]
    ids: Vec<String>,
    /// Go on from this step, by its number in `history` [default: the steps that have failed].
    #[arg(long, value_name = "NUMBER")]
    from: Option<u32>,
    /// Give the step this result instead of running it again: JSON, `@file` or `-`.
    #[arg(long, value_name = "JSON", allow_negative_numbers = true)]
    result: Option<String>,
    /// Leave its parent as it is.
    #[arg(long)]
    alone: bool,
    /// Confirm that an instance from a backup was not retried after the backup was taken.
    #[arg(long)]
    after_restore: bool,
    #[command(flatten)]
    many: Many,
    #[command(flatten)]
    client_args: ClientArgs,
}

pub(super) async fn run(args: RetryArgs, context: &Context) -> Outcome {
    let RetryArgs { ids, from, result, alone, after_restore, many, client_args } = args;
    let result = result.as_deref().map(data).transpose()?.and_then(|given| as_json(&given));
    let Some(id) = many.single(&ids) else {
        let mut options = Options::default();
        options.query.from = from.into();
        options.query.alone = alone.then_some(true).into();
        options.query.after_restore = after_restore.then_some(true).into();
        options.body.result = result;
        return many.run(Verb::Retry, ids, options, &client_args, context).await;
    };

    let body = RetryBody {
        from,
        result,
        alone,
        after_restore,
        by: operator(context),
        ..RetryBody::default()
    };

    let client = client_args.runtime.client(context)?;
    let retried = RetryWorkflow::call(&client, [COMPONENT, id]).json(&body).send(&what(id)).await?;
    let message = summary(&retried, body.result.is_some());
    output::done(client_args.output.format(), &message, "instanceID", &retried);
    if let Some(step) = from {
        output::note(&format!(
            "Warning: any steps that began after the end of step {step} are discarded, compensations too. \
             Their effects remain, and they run again if the code reaches them."
        ));
    }
    if retried.dropped_events > 0 {
        let count = retried.dropped_events;
        output::note(&format!("{count} events for it were not kept: raise them again."));
    }
    Ok(ExitCode::SUCCESS)
}

fn summary(retried: &RetriedWorkflow, has_result: bool) -> String {
    let mut text = match &retried.steps[..] {
        _ if has_result => format!("{} goes on with that result", retried.id),
        [] => format!("{} goes on: its code runs again, and no step is repeated", retried.id),
        steps => format!("{} goes on from {}", retried.id, listed(steps)),
    };
    if !retried.relatives.is_empty() {
        text += &format!(", together with {}", listed(&retried.relatives));
    }
    text
}

/// The first few of `names`, and the number of the others.
fn listed(names: &[String]) -> String {
    const SHOWN_MAX: usize = 5;
    match names.split_at_checked(SHOWN_MAX) {
        Some((shown, rest @ [_, ..])) => format!("{} and {} more", shown.join(", "), rest.len()),
        _ => names.join(", "),
    }
}
