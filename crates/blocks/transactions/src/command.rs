//! `outrigger transaction`: shows two-phase commits that are not settled, and gives them up.

use crate::api::http::{ForgetTransaction, GetTransaction, ListTransactions};
use outrigger_command::{
    Commands, Context, Outcome,
    failure::{Exit, Failure},
    output::{self, Column, OutputFormat},
    target::ClientArgs,
};
use outrigger_server::http::Operation;
use serde_json::json;
use std::process::ExitCode;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Inspect the two-phase commits that an app coordinates.
    #[command(subcommand)]
    Transaction(TransactionCommand),
}

#[derive(Debug, clap::Subcommand)]
pub(crate) enum TransactionCommand {
    /// Print those that are being prepared, or have participants in doubt.
    #[command(alias = "ls")]
    List(ClientArgs),
    /// Print one, with its participants in doubt and why they are.
    Show(TransactionArgs),
    /// Stop telling its participants in doubt, because they are gone or you have settled them.
    Forget(TransactionArgs),
}

#[derive(Debug, clap::Args)]
pub(crate) struct TransactionArgs {
    /// The transaction.
    id: String,
    #[command(flatten)]
    client_args: ClientArgs,
}

const COLUMNS: [Column; 4] = [
    Column("ID", "id"),
    Column("STATUS", "status"),
    Column("BEGAN", "beganAt"),
    Column("IN DOUBT", "inDoubt"),
];

impl Commands for Command {
    async fn run(self, context: Context) -> Outcome {
        let Self::Transaction(command) = self;
        match &command {
            TransactionCommand::List(args) => {
                let transactions = ListTransactions::call(&args.runtime.client(&context)?, [])
                    .send("transactions")
                    .await?
                    .transactions;
                let rows = transactions.iter().map(|transaction| {
                    let names: Vec<_> = transaction.in_doubt.iter().map(|party| &*party.name).collect();
                    json!({ "id": transaction.id, "status": transaction.status, "beganAt": transaction.began_at, "inDoubt": names.join(", ") })
                });
                match args.output.format() {
                    format @ OutputFormat::Table => {
                        output::rows(format, &COLUMNS, &rows.collect::<Vec<_>>())
                    }
                    format => output::rows(format, &COLUMNS, &transactions),
                }
            }
            TransactionCommand::Show(TransactionArgs { id, client_args })
            | TransactionCommand::Forget(TransactionArgs { id, client_args }) => {
                let client = client_args.runtime.client(&context)?;
                let what = format!("transaction {id}");
                let shown = match command {
                    TransactionCommand::Show(_) => {
                        GetTransaction::call(&client, [id]).send(&what).await?
                    }
                    _ => {
                        check_unambiguous(client_args, id, &context).await?;
                        ForgetTransaction::call(&client, [id]).send(&what).await?
                    }
                };
                output::detail(client_args.output.format(), "id", &shown);
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}

/// Fails if instances of the app on this machine have different transactions with this id, as they can with stores of their own.
async fn check_unambiguous(args: &ClientArgs, id: &str, context: &Context) -> Result<(), Failure> {
    let clients = args.runtime.clients(context)?;
    if args.runtime.port.http_port.is_some() {
        return Ok(());
    }

    let mut beginnings = Vec::new();
    for client in &clients {
        beginnings.extend(
            GetTransaction::call(client, [id])
                .send(id)
                .await
                .ok()
                .map(|transaction| transaction.began_at),
        );
    }

    if beginnings.iter().any(|began| *began != beginnings[0]) {
        let what = format!("instances of the app have different transactions {id}");
        return Err(
            Failure::new("OUTR-0001", Exit::Usage, what).help("choose one with --dapr-http-port")
        );
    }
    Ok(())
}
