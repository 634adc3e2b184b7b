//! `outrigger gateway`, and `outrigger route`, which reads its files without a runtime.

use super::sidecar::{self, log_settings};
use crate::{launch, lifecycle::RunOptions};
use http::{HeaderMap, HeaderName, Method, Uri};
use outrigger_calls::{OutboundClient, OutboundSettings, header_value};
use outrigger_command::{
    Context, Outcome,
    failure::{Exit, Failure},
    output::{self, Column, OutputArgs, OutputFormat},
};
use outrigger_node::{resources, route_table};
use outrigger_server::middleware::MiddlewareContext;
use outrigger_settings::{flags::Flags, ports::WhenTaken};
use outrigger_telemetry::logging::{LineFormat, Sink};
use std::{process::ExitCode, sync::Arc};

/// Serve the routes of the resource files to clients from outside.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct GatewayArgs {
    #[command(flatten)]
    pub(super) flags: Flags,
}

/// List the routes of a gateway, and explain which of them a request gets.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct RouteArgs {
    #[command(subcommand)]
    command: RouteCommand,
}

#[derive(Clone, Debug, clap::Subcommand)]
enum RouteCommand {
    /// Print all rules in the order of their precedence, with their problems.
    List(Files),
    /// Print the rule that a request gets, why the others lose, and what the backend receives.
    Explain {
        /// The method.
        #[arg(value_name = "METHOD")]
        verb: String,
        /// The URL, or only a path.
        url: String,
        /// A header, as NAME: VALUE.
        #[arg(long = "header", short = 'H', value_name = "HEADER")]
        headers: Vec<String>,
        #[command(flatten)]
        files: Files,
    },
}

#[derive(Clone, Debug, clap::Args)]
struct Files {
    /// A folder or file with resources [default: resources or components].
    #[arg(long, short = 'd', value_name = "PATH")]
    resources_path: Vec<std::path::PathBuf>,
    /// The id of the gateway, for scopes.
    #[arg(long, short = 'a', value_name = "ID", default_value = "gateway")]
    app_id: String,
    #[command(flatten)]
    output: OutputArgs,
}

pub(super) async fn serve(args: GatewayArgs, context: Context) -> Outcome {
    let (layers, _) = args.flags.layers_in(&context)?;
    let launch = launch::gateway(&layers, &context.environment)?;
    let log = log_settings(&layers, &context, &launch, "auto", LineFormat::Logfmt, Sink::Stdout);
    let options = RunOptions {
        line: context.line,
        environment: context.environment,
        banner: false,
        as_dapr: false,
        as_daprd: false,
        restart: false,
        notifies_systemd: true,
        when_taken: WhenTaken::Fail,
    };
    sidecar::serve(launch, options, &log, &layers, context.world).await
}

/// What a command needs to compile policies and middleware.
pub(super) fn middleware_context(context: &Context) -> MiddlewareContext {
    let world = Arc::clone(&context.world);
    MiddlewareContext {
        outbound: OutboundClient::new(OutboundSettings::default(), Arc::clone(&world) as _),
        world,
    }
}

fn usage(what: String) -> Failure {
    Failure::new("OUTR-0001", Exit::Usage, what)
}

fn header_map(lines: &[String]) -> Result<HeaderMap, Failure> {
    let header = |line: &String| {
        let (name, value) = line.split_once(':')?;
        Some((HeaderName::try_from(name.trim()).ok()?, header_value(value.trim()).ok()?))
    };
    lines
        .iter()
        .map(|line| {
            header(line).ok_or_else(|| usage(format!("{line:?} is no header: write NAME: VALUE")))
        })
        .collect()
}

pub(super) fn run(args: &RouteArgs, context: &Context) -> Outcome {
    let (RouteCommand::List(files) | RouteCommand::Explain { files, .. }) = &args.command;
    let (layers, _) = Flags::default().layers_in(context)?;
    let mut app = launch::gateway(&layers, &context.environment)?.apps.remove(0).settings;
    app.id.clone_from(&files.app_id);
    if !files.resources_path.is_empty() {
        app.resources.clone_from(&files.resources_path);
    }

    let loaded = resources::read(&app.resources);
    let format = files.output.format();
    loaded.check()?;
    let middleware = middleware_context(context);
    let settings =
        app.gateway.as_ref().ok_or_else(|| Failure::internal("a gateway has no settings"))?;
    let table = route_table(&loaded, (&app, settings), &middleware, None)?;
    table.notices.iter().for_each(|notice| output::note(notice));

    let columns = [
        Column("LISTENER", "listener"),
        Column("HOST", "host"),
        Column("MATCH", "match"),
        Column("ROUTE", "route"),
        Column("POLICY", "policy"),
        Column("TO", "to"),
    ];

    let columns = |last| columns.into_iter().chain([Column(last, "verdict")]).collect::<Vec<_>>();
    let RouteCommand::Explain { verb, url, headers, .. } = &args.command else {
        output::rows(format, &columns("PROBLEM"), &table.list());
        return Ok(ExitCode::SUCCESS);
    };
    let method: Method =
        verb.to_ascii_uppercase().parse().map_err(|_| usage(format!("{verb:?} is no method")))?;
    let whole = if url.starts_with('/') || url.contains("://") {
        url.clone()
    } else {
        format!("http://{url}")
    };
    let url: Uri = whole.parse().map_err(|_| usage(format!("{url:?} is no URL")))?;
    let explained =
        table.explain(&method, &url, header_map(headers)?).map_err(|why| usage(why.to_string()))?;
    if format != OutputFormat::Table {
        output::document(format, &explained);
        return Ok(ExitCode::SUCCESS);
    }

    output::rows(format, &columns("VERDICT"), &explained.rules);
    output::line("");
    for line in &explained.outcome {
        output::line(line);
    }
    for backend in &explained.backends {
        output::line(&format!("\nThe policies of {backend}:"));
        super::policy::print_for_calls(&loaded, &layers, &app, backend)?;
    }
    Ok(ExitCode::SUCCESS)
}
