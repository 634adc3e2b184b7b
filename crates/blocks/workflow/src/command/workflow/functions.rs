//! `outrigger workflow query` and `update`, which print what the code of an instance answers.

use super::conventions::{COMPONENT, what};
use crate::api::functions::{OnceQuery, QueryWorkflow, TIMEOUT_HEADER, UpdateWorkflow};
use bytes::Bytes;
use outrigger_command::{
    Context,
    failure::Failure,
    output,
    target::{TargetArgs, data},
};
use outrigger_server::http::Operation;

/// How much of the command's time is left to an update, after finding the runtime.
const WAITING_SHARE: f64 = 0.8;

/// Ask a workflow of Outrigger's libraries something, and print its answer.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct QueryArgs {
    #[command(flatten)]
    request: RequestArgs,
}

/// Have a workflow of Outrigger's libraries make a change, and print its answer.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct UpdateArgs {
    #[command(flatten)]
    request: RequestArgs,
    /// A second update with this id changes nothing, and gets the first answer.
    #[arg(long, value_name = "ID")]
    request_id: Option<String>,
}

#[derive(Clone, Debug, clap::Args)]
struct RequestArgs {
    /// The instance.
    id: String,
    /// The name of the handler in the workflow's code.
    name: String,
    /// Its input: JSON, `@file` or `-`.
    #[arg(long, short = 'x', alias = "data", value_name = "JSON")]
    input: Option<String>,
    #[command(flatten)]
    runtime: TargetArgs,
}

impl RequestArgs {
    fn input(&self) -> Result<Bytes, Failure> {
        Ok(self.input.as_deref().map(data).transpose()?.unwrap_or_default())
    }
}

impl QueryArgs {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let RequestArgs { id, name, runtime, .. } = &self.request;
        let client = runtime.client(context)?;
        let call = QueryWorkflow::call(&client, [COMPONENT, id, name]);
        print(&call.content(self.request.input()?).send(&what(id)).await?);
        Ok(())
    }
}

impl UpdateArgs {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let RequestArgs { id, name, runtime, .. } = &self.request;
        let client = runtime.client(context)?;
        let query = OnceQuery { request_id: self.request_id.into(), ..OnceQuery::default() };
        // The runtime then responds in time, and says that the update still waits.
        let timeout_ms = runtime.port.timeout.mul_f64(WAITING_SHARE).as_millis().to_string();
        let call = UpdateWorkflow::call(&client, [COMPONENT, id, name])
            .query(&query)
            .header(TIMEOUT_HEADER, &timeout_ms);
        print(&call.content(self.request.input()?).send(&what(id)).await?);
        Ok(())
    }
}

fn print(answer: &[u8]) {
    output::line(&String::from_utf8_lossy(answer));
}
