//! `outrigger workflow start`, which can also deliver an event.

use super::conventions::{COMPONENT, as_json, by_name, look_up, print_started, tag, what};
use crate::api::{
    parameters::StartParameters,
    signal::{SignalBody, SignalWithStartWorkflow},
    start::StartWorkflow,
};
use outrigger_command::{
    Context,
    failure::Failure,
    output,
    target::{ClientArgs, data},
};
use outrigger_server::http::Operation;

/// Start an instance.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct StartArgs {
    /// The workflow.
    name: String,
    /// The input: JSON, `@file` or `-`.
    #[arg(long, short = 'x', value_name = "JSON")]
    input: Option<String>,
    /// The id of the instance [default: generated].
    #[arg(long, short = 'i', alias = "instance-id", value_name = "ID")]
    id: Option<String>,
    /// A tag by which `list` finds it.
    #[arg(long = "tag", value_name = "NAME=VALUE", value_parser = tag)]
    tags: Vec<(String, String)>,
    /// Fail if an instance that has ended has the id, instead of replacing that instance.
    #[arg(long, requires = "id")]
    no_reuse_id: bool,
    /// Replace a workflow of Outrigger's libraries that has ended and has the id. Its steps run again.
    #[arg(long, requires = "id", conflicts_with = "no_reuse_id")]
    reuse_id: bool,
    /// Send this event to the instance, and start the instance only if it is not running.
    #[arg(long, alias = "signal", value_name = "EVENT", requires = "id")]
    raise: Option<String>,
    /// The data of that event: JSON, `@file` or `-`.
    #[arg(long, value_name = "JSON", requires = "raise")]
    data: Option<String>,
    #[command(flatten)]
    client_args: ClientArgs,
}

pub(super) async fn run(args: StartArgs, context: &Context) -> Result<(), Failure> {
    let earlier = match &args.id {
        Some(id) if args.raise.is_none() => look_up(&args.client_args, context, id).await,
        _ => None,
    };
    let query = StartParameters {
        id: args.id.into(),
        tags: by_name(&args.tags),
        reuse_id: (args.reuse_id || args.no_reuse_id).then_some(args.reuse_id).into(),
        ..StartParameters::default()
    };

    let input = args.input.as_deref().map(data).transpose()?;
    let client = args.client_args.runtime.client(context)?;
    let path = [COMPONENT, args.name.as_str()];
    let what = what(&args.name);
    let format = args.client_args.output.format();
    if args.raise.is_some() {
        let input = input.and_then(|given| as_json(&given));
        let data = args.data.as_deref().map(data).transpose()?.and_then(|given| as_json(&given));
        let body = SignalBody {
            event: args.raise,
            data: data.as_deref(),
            input: input.as_deref(),
            ..SignalBody::default()
        };

        let call = SignalWithStartWorkflow::call(&client, path).query(&query).json(&body);
        let signalled = call.send(&what).await?;
        output::done(format, &signalled.id, "instanceID", &signalled);
        if signalled.waits_for_retry {
            output::note("The instance has failed. It gets the event when you retry it.");
        }
    } else {
        let call = StartWorkflow::call(&client, path).query(&query);
        print_started(format, &call.content(input.unwrap_or_default()).send(&what).await?);
        if earlier.is_some_and(|earlier| earlier.runtime_status == "FAILED" && !earlier.is_saga) {
            output::note(
                "Warning: this has replaced a failed instance, so the steps that it had finished run again. \
                 `outrigger workflow retry` lets a failed instance go on instead, and `reuseIds: false` refuses such a start.",
            );
        }
    }
    Ok(())
}
