//! `outrigger metadata`: prints the metadata of a runtime.

use super::{
    Context, Outcome,
    output::{self, OutputArgs},
    target::TargetArgs,
};
use http::Method;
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
    let reply = client.request_json(Method::GET, "/v1.0/metadata", "", "reading metadata").await?;
    output::detail(args.output.format(), "id", &reply);
    Ok(ExitCode::SUCCESS)
}
