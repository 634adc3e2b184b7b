//! `outrigger metadata`: prints the metadata of a runtime.

use outrigger_command::{
    Context, Outcome,
    output::{self, OutputArgs},
    target::TargetArgs,
};
use outrigger_server::{http::Operation, metadata::http::GetMetadata};
use std::process::ExitCode;

/// Show the metadata of a runtime.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct MetadataArgs {
    #[command(flatten)]
    target: TargetArgs,
    #[command(flatten)]
    output: OutputArgs,
}

pub(super) async fn run(args: MetadataArgs, context: Context) -> Outcome {
    let client = args.target.client(&context)?;
    // As the runtime has sent it: a newer one may have more fields.
    let reply = GetMetadata::call(&client, []).response().await?.exact_json("reading metadata")?;
    output::detail(args.output.format(), "id", &reply);
    Ok(ExitCode::SUCCESS)
}
