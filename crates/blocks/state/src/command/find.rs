//! `outrigger state list|query|hot|counter`: finding entries, and counters.

use crate::api::{
    counters::{AddToCounter, Addition, DeleteCounter, GetCounter, HotKey, ListHotKeys},
    http::{ListState, QueryStateAlpha1},
    messages::ListQuery,
};
use outrigger_command::{
    Context, Outcome,
    failure::Failure,
    output::{self, Column},
    target::{ClientArgs, data},
};
use outrigger_resources::json::Json;
use outrigger_server::{http::Operation, names};
use std::{collections::BTreeMap, process::ExitCode};

// The subcommands of `outrigger state` that find entries.
#[expect(missing_docs, reason = "clap would show a doc comment as the help of the command")]
#[derive(Clone, Debug, clap::Subcommand)]
pub enum FindCommand {
    /// Print keys, in the store's own order.
    #[command(alias = "ls")]
    List {
        #[command(flatten)]
        at: StoreArgs,
        /// Only the keys that begin with this.
        #[arg(long, value_name = "TEXT")]
        prefix: Option<String>,
        /// Print their values too.
        #[arg(long)]
        values: bool,
        /// The most keys to print.
        #[arg(long, value_name = "N", default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
        limit: u32,
        /// Go on where an earlier command has said.
        #[arg(long, value_name = "TOKEN")]
        after: Option<String>,
    },
    /// Print the entries that match a query.
    Query {
        #[command(flatten)]
        at: StoreArgs,
        /// JSON with filter, sort and page; @FILE, or - for stdin.
        query: String,
        /// Examine only the keys that begin with this.
        #[arg(long, value_name = "TEXT")]
        prefix: Option<String>,
        /// Let a page end early, rather than refuse a large store.
        #[arg(long)]
        partial: bool,
    },
    /// Print the keys that the app's instances on this machine have used most in the last minute.
    Hot(StoreArgs),
    /// Print a counter, after adding to it or deleting it.
    Counter {
        #[command(flatten)]
        at: StoreArgs,
        /// The counter.
        key: String,
        /// A whole number to add.
        #[arg(long, value_name = "N", allow_negative_numbers = true)]
        add: Option<i64>,
        /// Delete it.
        #[arg(long, conflicts_with = "add")]
        delete: bool,
    },
}

// A store, and the runtime to ask.
#[derive(Clone, Debug, clap::Args)]
pub struct StoreArgs {
    /// The store.
    store: String,
    #[command(flatten)]
    args: ClientArgs,
}

const COLUMNS: [Column; 3] =
    [Column("KEY", "key"), Column("ETAG", "etag"), Column("VALUE", "data")];

impl FindCommand {
    /// Runs the command.
    pub async fn run(self, context: Context) -> Outcome {
        match self {
            Self::List { at, prefix, values, limit, after } => {
                list(&at, &context, (prefix, values), (limit, after)).await?
            }
            Self::Query { at: StoreArgs { store, args }, query, prefix, partial } => {
                let client = args.runtime.client(&context)?;
                let call = QueryStateAlpha1::call(&client, [&store])
                    .metadata("prefix", &prefix.unwrap_or_default());
                let call = call.metadata("partial", &partial.to_string()).content(data(&query)?);
                let page = call.send(&format!("querying {store}")).await?;
                output::rows(args.output.format(), &COLUMNS, items(&page["results"]));
                if !page["token"].is_null() {
                    output::note(&format!(
                        "there may be more: set page.token to {}",
                        page["token"]
                    ));
                }
            }
            Self::Hot(at) => hot(&at, &context).await?,
            Self::Counter { at: StoreArgs { store, args }, key, add, delete } => {
                let client = args.runtime.client(&context)?;
                let path = [&*store, &*key];
                let what = format!("the counter {key:?} of {store}");
                if let Some(add) = add {
                    let call =
                        AddToCounter::call(&client, path).header("content-type", names::JSON);
                    call.json(&Addition { add, inbox_id: None })
                        .response()
                        .await?
                        .success(&what)?;
                } else if delete {
                    DeleteCounter::call(&client, path).send(&what).await?;
                }
                let counter = GetCounter::call(&client, path).send(&what).await?;
                output::done(args.output.format(), &counter.value.to_string(), "value", &counter);
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}

fn items(list: &Json) -> &[Json] {
    if let Json::Array(items) = list { items } else { &[] }
}

async fn list(
    StoreArgs { store, args }: &StoreArgs,
    context: &Context,
    (prefix, values): (Option<String>, bool),
    (limit, mut after): (u32, Option<String>),
) -> Result<(), Failure> {
    let client = args.runtime.client(context)?;
    let mut rows = Vec::new();
    while let left @ 1.. = (limit as usize).saturating_sub(rows.len()) {
        let limit = u32::try_from(left.min(1_000)).ok().into();
        let values = Some(values).into();
        let query = ListQuery {
            prefix: prefix.clone().into(),
            after: after.into(),
            limit,
            values,
            ..ListQuery::default()
        };

        let page = ListState::call(&client, [store])
            .query(&query)
            .send(&format!("listing {store}"))
            .await?;
        rows.extend_from_slice(items(&page["items"]));
        after = Some(page["next"].clone()).filter(|next| !next.is_null()).map(Json::into_text);
        if after.is_none() {
            break;
        }
    }

    output::rows(args.output.format(), &COLUMNS[..2 + usize::from(values)], &rows);
    after
        .into_iter()
        .for_each(|token| output::note(&format!("there may be more: add --after {token}")));
    Ok(())
}

async fn hot(StoreArgs { store, args }: &StoreArgs, context: &Context) -> Result<(), Failure> {
    let mut sums = BTreeMap::<String, (u64, u64)>::new();
    for client in args.runtime.clients(context)? {
        for HotKey { key, reads, writes } in
            ListHotKeys::call(&client, [store]).send(&format!("the keys of {store}")).await?.keys
        {
            let sum = sums.entry(key).or_default();
            *sum = (sum.0 + reads, sum.1 + writes);
        }
    }

    let mut rows: Vec<_> =
        sums.into_iter().map(|(key, (reads, writes))| HotKey { key, reads, writes }).collect();
    rows.sort_by_key(|row| std::cmp::Reverse(row.reads + row.writes));
    let columns = [Column("KEY", "key"), Column("READS", "reads"), Column("WRITES", "writes")];
    output::rows(args.output.format(), &columns, &rows);
    Ok(())
}
