//! `outrigger invoke APP METHOD`: one call through the runtime.

use http::Method;
use outrigger_command::{
    Context, Outcome, ProgramName,
    client::segment,
    dapr_output::{self, Mark},
    failure::{Exit, Failure},
    output,
    target::{PortArgs, bytes, content_type},
};
use std::process::ExitCode;

/// Call a method of an app.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct InvokeArgs {
    /// The app.
    #[arg(value_name = "APP", required_unless_present = "app")]
    app_word: Option<String>,
    /// The method: a path of the app.
    #[arg(value_name = "METHOD", required_unless_present = "method")]
    method_word: Option<String>,
    /// The app, as Dapr's CLI names it.
    #[arg(
        short = 'a',
        long = "app-id",
        value_name = "APP",
        conflicts_with = "app_word",
        hide = true
    )]
    app: Option<String>,
    /// The method, as Dapr's CLI names it.
    #[arg(
        short = 'm',
        long = "method",
        value_name = "METHOD",
        conflicts_with = "method_word",
        hide = true
    )]
    method: Option<String>,
    /// The body: text, @FILE, or - for stdin.
    #[arg(short, long, value_name = "DATA")]
    data: Option<String>,
    /// The body from a file.
    #[arg(short = 'f', long = "data-file", value_name = "FILE", conflicts_with = "data")]
    data_file: Option<String>,
    /// HTTP verb [default: POST].
    #[arg(
        short = 'v',
        long = "verb",
        value_name = "VERB",
        default_value = "POST",
        hide_default_value = true
    )]
    verb: String,
    /// A header, `name: value`; repeatable.
    #[arg(short = 'H', long = "header", value_name = "HEADER")]
    headers: Vec<String>,
    /// Talk to the runtime beside this app.
    #[arg(long = "from", value_name = "APP")]
    from: Option<String>,
    #[command(flatten)]
    port: PortArgs,
}

pub(super) async fn run(args: InvokeArgs, context: Context) -> Outcome {
    let app = args.app.or(args.app_word).unwrap_or_default();
    // As in Dapr's CLI: in a folder of sockets, use the socket of the called app.
    let caller = args.from.as_deref().or(args.port.sockets.as_ref().map(|_| &*app));

    // The first app is chosen here, since the usual note would point to `--app-id`, which is the callee in this command.
    let first = match args.port.http_port {
        Some(_) => None,
        None => context
            .running_apps()
            .find(|app| outrigger_command::target::is_meant(&context, app, None)),
    };

    let caller = caller.or(first.as_ref().map(|first| &*first.app_id));
    let client = args.port.client(caller, &context)?;
    let method = args.method.or(args.method_word).unwrap_or_default();
    let argument = args.data.or_else(|| args.data_file.map(|file| format!("@{file}")));
    let body = argument.as_deref().map(bytes).transpose()?.unwrap_or_default();
    let mut headers = Vec::new();
    for header in &args.headers {
        let (name, value) = header.split_once(':').ok_or_else(|| {
            Failure::new("OUTR-0001", Exit::Usage, format!("{header:?} is not a header"))
                .help("write it as 'name: value'")
        })?;
        headers.push((name.trim(), value.trim()));
    }

    if !body.is_empty()
        && !headers.iter().any(|(name, _)| name.eq_ignore_ascii_case("content-type"))
    {
        headers.push(("content-type", content_type(&body)));
    }

    let verb = Method::from_bytes(args.verb.to_ascii_uppercase().as_bytes()).map_err(|_| {
        Failure::new("OUTR-0001", Exit::Usage, format!("{:?} is not an HTTP verb", args.verb))
    })?;
    let method = outrigger_resources::spellings::url::legal(method.trim_start_matches('/'));
    let path = format!("/v1.0/invoke/{}/method/{method}", segment(&app));
    let response = client.send(verb, &path, &headers, body).await?;
    let response_body = response.success(&format!("{app} answered {method}"))?;
    if context.name != ProgramName::Dapr {
        output::raw(&response_body);
        return Ok(ExitCode::SUCCESS);
    }

    if !response_body.is_empty() {
        output::line(&String::from_utf8_lossy(&response_body));
    }
    dapr_output::print(Mark::Success, "App invoked successfully");
    Ok(ExitCode::SUCCESS)
}
