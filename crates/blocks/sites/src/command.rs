//! `outrigger site`: shows a site of a replicated store, and changes its role.

use crate::{
    api::http::{GetSite, ListConflicts, PromoteSite, ResetSite},
    messages::{ConflictQuery, Promotion, SiteConflict, SiteReset, SiteStatus},
};
use outrigger_command::{
    Commands, Context, Outcome,
    failure::Exit,
    output::{self, Column, OutputFormat},
    target::ClientArgs,
};
use outrigger_resources::json::Json;
use outrigger_server::http::Operation;
use std::process::ExitCode;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Show this site of a replicated state store, its conflicts, and make it the writer.
    Site(Box<SiteArgs>),
}

#[derive(Debug, clap::Args)]
pub(crate) struct SiteArgs {
    #[command(subcommand)]
    command: SiteCommand,
}

#[derive(Debug, clap::Subcommand)]
enum SiteCommand {
    /// Print the other sites, and how far each is behind this one.
    Status {
        #[command(flatten)]
        at: StoreArgs,
    },
    /// Print the recent conflicts, with the values that have won and lost.
    Conflicts {
        #[command(flatten)]
        at: StoreArgs,
    },
    /// Make this site the one that takes writes, once the old one has handed over.
    Promote {
        #[command(flatten)]
        at: StoreArgs,
        /// Do not wait for the old one. Its last writes arrive later, perhaps as conflicts.
        #[arg(long)]
        force: bool,
    },
    /// Delete all that this site has, also what no other has, and copy the data of a peer.
    Reset {
        #[command(flatten)]
        at: StoreArgs,
        /// The name of this site.
        site: String,
    },
}

#[derive(Debug, clap::Args)]
struct StoreArgs {
    /// The replicated store.
    store: String,
    #[command(flatten)]
    args: ClientArgs,
}

impl Commands for Command {
    async fn run(self, context: Context) -> Outcome {
        use SiteCommand::{Conflicts, Promote, Reset, Status};
        let Self::Site(args) = self;
        let (Status { at } | Conflicts { at } | Promote { at, .. } | Reset { at, .. }) =
            &args.command;
        let client = &at.args.runtime.client(&context)?;
        let format = at.args.output.format();
        let store = &*at.store;
        match &args.command {
            Status { .. } => print(format, &GetSite::call(client, [store]).send("the site").await?),
            Conflicts { .. } => {
                let mut listed = Vec::new();
                let mut after = None;
                loop {
                    let query = ConflictQuery { after: after.into() };
                    let page = ListConflicts::call(&at.args.runtime.client(&context)?, [store])
                        .query(&query)
                        .send("the conflicts")
                        .await?;
                    listed.extend(page.conflicts);
                    after = page.next;
                    if after.is_none() {
                        break conflicts(format, &listed);
                    }
                }
            }
            Promote { force, .. } => {
                let done = PromoteSite::call(client, [store])
                    .json(&Promotion { force: *force })
                    .send("the promotion")
                    .await
                    .inspect_err(|failure| if failure.exit() == Exit::Timeout {
                        output::note("The request stands for 20 seconds from its start. If the old writer has got it, that has stopped, and this site takes over when the last writes have arrived. See with outrigger site status who takes the writes.");
                    })?;
                output::done(
                    format,
                    &format!("{} takes the writes of {store}", done.writer),
                    "writer",
                    &done,
                );
            }
            Reset { site, .. } => {
                let reset = SiteReset { site: site.clone() };
                ResetSite::call(client, [store]).json(&reset).send("the reset").await?;
                output::done(
                    format,
                    &format!("{site} is empty, and copies {store} from its peers"),
                    "site",
                    &reset,
                );
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}

fn print(format: OutputFormat, status: &SiteStatus) {
    if format != OutputFormat::Table {
        return output::document(format, status);
    }

    let writer = status.writer.as_deref().unwrap_or("every site");
    output::line(&format!(
        "This is {}; {writer} takes writes; conflicts so far: {}.",
        status.site, status.conflicts
    ));
    status
        .catching_up_with
        .iter()
        .for_each(|peer| output::line(&format!("It is copying the data of {peer}.")));

    let columns = [
        Column("PEER", "site"),
        Column("CONNECTED", "connected"),
        Column("UP TO DATE", "upToDate"),
        Column("LAG MS", "lagMs"),
        Column("CAUSE", "cause"),
    ];
    output::rows(format, &columns, &status.peers);
}

fn conflicts(format: OutputFormat, all: &[SiteConflict]) {
    if format != OutputFormat::Table {
        return output::rows(format, &[Column("KEY", "key")], all);
    }

    let rows = all.iter().flat_map(|conflict| {
        let key =
            conflict.field.iter().fold(conflict.key.clone(), |key, field| format!("{key}/{field}"));
        conflict.versions.iter().enumerate().map(move |(at, version)| {
            Json::of(version).with("key", Json::of(&key)).with("read", Json::of(&(at == 0)))
        })
    });

    let columns = [
        Column("KEY", "key"),
        Column("SITE", "site"),
        Column("WRITTEN", "writtenAt"),
        Column("WINS", "read"),
        Column("VALUE", "value"),
    ];
    output::rows(format, &columns, &rows.collect::<Vec<_>>());
}
