//! `outrigger metadata`: what a runtime says about itself.

use super::{
    Context, Outcome,
    output::{self, OutputArgs},
    target::TargetArgs,
};
use http::Method;
use std::process::ExitCode;

/// Show what a runtime says about itself.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct MetadataArgs {
    #[command(flatten)]
    target: TargetArgs,
    #[command(flatten)]
    output: OutputArgs,
}

pub(super) async fn run(args: MetadataArgs, context: Context) -> Outcome {
    let client = args.target.client(&context)?;
    let reply = client.ask(Method::GET, "/v1.0/metadata", "", "reading metadata").await?;
    output::detail(args.output.form(), "id", &reply);
    Ok(ExitCode::SUCCESS)
}
