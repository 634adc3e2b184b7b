//! `outrigger console`: opens the console, and manages its tokens.

use crate::api::{
    http::{CreateConsoleToken, GetAuditTrail, ListConsoleTokens, RevokeConsoleTokens},
    messages::NewToken,
};
use outrigger_command::{
    Commands, Context, Outcome,
    failure::{Exit, Failure},
    output::{self, Column},
    target::{ClientArgs, client_at},
};
use outrigger_server::http::{Operation, route::Role};
use serde_json::json;
use std::{
    io::{IsTerminal, stdout},
    process::{ExitCode, Stdio},
    time::Duration,
};

// The help of each command is the doc comment of its arguments.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    Console(ConsoleArgs),
}

/// Open the web console in the browser, with a token for 12 hours.
#[derive(Clone, Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct ConsoleArgs {
    /// The console of the runtime beside this app [default: the first that serves one].
    #[arg(long = "app-id", short = 'a', value_name = "APP")]
    app_id: Option<String>,
    /// Print the link with its token, also if the output is no terminal, and open no browser.
    #[arg(long)]
    print: bool,
    #[command(subcommand)]
    subcommand: Option<ConsoleCommand>,
}

#[derive(Clone, Debug, clap::Subcommand)]
enum ConsoleCommand {
    /// Make, list or revoke tokens. A token with the role write also opens operators' routes.
    Token {
        /// Whose token it is.
        #[arg(required_unless_present = "list")]
        name: Option<String>,
        /// What it allows: metrics (no payloads), read, or write.
        #[arg(long, value_name = "ROLE", value_parser = role, default_value = "read")]
        role: Role,
        /// How long it lasts.
        #[arg(long = "for", value_name = "TIME", default_value = "90d")]
        lifetime: String,
        /// List the tokens.
        #[arg(long, conflicts_with_all = ["name", "revoke"])]
        list: bool,
        /// Revoke all tokens of this name.
        #[arg(long)]
        revoke: bool,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Print the last 100 actions that were done in the console, or with its tokens.
    Audit {
        #[command(flatten)]
        client_args: ClientArgs,
    },
}

fn role(text: &str) -> Result<Role, &'static str> {
    serde_json::from_value(text.trim().to_ascii_lowercase().into())
        .map_err(|_| "the roles are metrics, read and write")
}

impl Commands for Command {
    async fn run(self, context: Context) -> Outcome {
        let Self::Console(args) = self;
        match args.subcommand {
            None => open(args.app_id.as_deref(), args.print, &context).await?,
            Some(ConsoleCommand::Token { name, role, lifetime, revoke, client_args, .. }) => {
                let client = client_args.runtime.client(&context)?;
                let format = client_args.output.format();
                match name {
                    None => {
                        let tokens =
                            ListConsoleTokens::call(&client, []).send("tokens").await?.tokens;
                        output::rows(
                            format,
                            &[
                                Column("NAME", "name"),
                                Column("ROLE", "role"),
                                Column("EXPIRES", "expires"),
                            ],
                            &tokens,
                        );
                    }
                    Some(name) if revoke => {
                        RevokeConsoleTokens::call(&client, [&name]).send("token").await?;
                        output::done(
                            format,
                            &format!("the tokens of {name} are revoked"),
                            "name",
                            &json!({ "name": name }),
                        );
                    }
                    Some(name) => {
                        let made = CreateConsoleToken::call(&client, [])
                            .json(&NewToken { name, role, lifetime })
                            .send("token")
                            .await?;
                        output::done(
                            format,
                            made.token.as_deref().unwrap_or_default(),
                            "token",
                            &made,
                        );
                    }
                }
            }
            Some(ConsoleCommand::Audit { client_args }) => {
                let page = GetAuditTrail::call(&client_args.runtime.client(&context)?, [])
                    .send("audit trail")
                    .await?;
                let columns = [
                    Column("TIME", "time"),
                    Column("WHO", "name"),
                    Column("APP", "app"),
                    Column("STATUS", "status"),
                    Column("REQUEST", "request"),
                ];
                output::rows(client_args.output.format(), &columns, &page.actions);
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}

async fn open(app_id: Option<&str>, print: bool, context: &Context) -> Result<(), Failure> {
    let console_and_app = context.running().into_iter().find_map(|runtime| {
        let app = runtime.apps.into_iter().find(|app| {
            !app.stopped && outrigger_command::target::is_meant(context, app, app_id)
        })?;
        Some((runtime.console?, app))
    });

    let (url, app) = console_and_app.ok_or_else(|| {
        let what = app_id.map_or_else(
            || "no runtime of this machine serves a console".to_owned(),
            |id| format!("no runtime of {id} serves a console"),
        );
        Failure::new("OUTR-0021", Exit::NotFound, what).help(
            "`outrigger run` and `outrigger demo` serve one; other runtimes do with --console-port",
        )
    })?;
    if !print && !stdout().is_terminal() {
        output::line(&url);
        output::note("the link has no token, since this is no terminal; --print adds one");
        return Ok(());
    }

    let user = context.environment.get("USER").filter(|user| !["admin", "terminal"].contains(user));
    let request = NewToken {
        name: user.unwrap_or("operator").to_owned(),
        role: Role::Write,
        lifetime: "12h".to_owned(),
    };
    let client = client_at(app.address(), Duration::from_secs(10), context);
    let made = CreateConsoleToken::call(&client, []).json(&request).send("token").await?;
    let link = format!("{url}/#token={}", made.token.unwrap_or_default());
    output::line(&link);
    if !print {
        let opener = context.environment.get("BROWSER").unwrap_or(outrigger_platform::URL_OPENER);
        // Without a browser, the link is there to be copied.
        drop(
            std::process::Command::new(opener)
                .arg(&link)
                .stdin(Stdio::null())
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .spawn(),
        );
    }
    Ok(())
}
