//! `outrigger controller`: runs [`outrigger_controller`], and gives it what only the binary has.

use super::k8s::webhook::{Injector, Resources};
use outrigger_command::{
    Context, Outcome,
    failure::{Exit, Failure},
    output,
    signals::Signals,
};
use outrigger_controller::{Api, Settings};
use outrigger_kubernetes::names::METRICS_PORT;
use outrigger_telemetry::logging::{self, LineFormat, LogSettings, Sink};
use std::{fmt::Display, process::ExitCode};

const SECRET_VARIABLE: &str = "OUTRIGGER_CLUSTER_SECRET";

/// Run the Kubernetes controller, which injects sidecars and gives them their resources.
///
/// The Helm chart runs this command. It needs the cluster's secret in OUTRIGGER_CLUSTER_SECRET.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct ControllerArgs {
    #[command(subcommand)]
    subcommand: Option<ControllerCommand>,
    /// Namespace of the controller.
    #[arg(long, global = true, env = "NAMESPACE")]
    namespace: Option<String>,
    /// Name of its Service, Secret and Lease.
    #[arg(
        long,
        global = true,
        env = "OUTRIGGER_CONTROLLER_NAME",
        default_value = "outrigger-controller"
    )]
    name: String,
    /// Name of this replica.
    #[arg(long, value_name = "NAME", env = "POD_NAME")]
    pod_name: Option<String>,
    /// Nodes of the store, as pods of any namespace reach them: outrigger://HOST:PORT,...
    #[arg(long, value_name = "URL", env = "OUTRIGGER_STORE", hide_env_values = true)]
    store: Option<String>,
    /// Image of sidecars and gateways.
    #[arg(long, value_name = "IMAGE", env = "OUTRIGGER_SIDECAR_IMAGE")]
    sidecar_image: Option<String>,
    /// Secrets for pulling that image, in the namespace of each pod.
    #[arg(
        long,
        value_name = "NAMES",
        env = "OUTRIGGER_SIDECAR_PULL_SECRETS",
        value_delimiter = ','
    )]
    sidecar_pull_secrets: Vec<String>,
    /// When the image of a sidecar is pulled.
    #[arg(long, value_name = "POLICY", env = "OUTRIGGER_SIDECAR_PULL_POLICY", value_parser = ["Always", "IfNotPresent", "Never"])]
    sidecar_pull_policy: Option<String>,
    /// Requests and limits of a sidecar, unless its annotations set them.
    #[arg(
        long,
        value_name = "JSON",
        env = "OUTRIGGER_SIDECAR_RESOURCES",
        default_value = r#"{"requests":{"cpu":"50m","memory":"64Mi"}}"#,
        value_parser = |text: &str| serde_json::from_str::<Resources>(text),
    )]
    sidecar_resources: Resources,
    /// HTTPS port for webhooks and sidecars.
    #[arg(long, default_value_t = 8443)]
    port: u16,
    /// HTTP port for probes and metrics.
    #[arg(long, value_name = "PORT", default_value_t = METRICS_PORT)]
    metrics_port: u16,
    /// What to log: debug, info, warn or error.
    #[arg(long, value_name = "LEVEL", env = "OUTRIGGER_LOG_LEVEL", default_value = "info")]
    log_level: String,
}

#[derive(Clone, Copy, Debug, clap::Subcommand)]
enum ControllerCommand {
    /// Convert Subscriptions between versions in place of Dapr's operator. Run it before you uninstall Dapr.
    TakeOverConversion,
}

pub(super) async fn run(args: ControllerArgs, context: Context) -> Outcome {
    match args.subcommand {
        Some(ControllerCommand::TakeOverConversion) => {
            take_over_conversion(&args, &context).await?
        }
        None => serve(args, &context).await?,
    }
    Ok(ExitCode::SUCCESS)
}

async fn take_over_conversion(args: &ControllerArgs, context: &Context) -> Result<(), Failure> {
    let namespace = required(args.namespace.as_deref(), "--namespace")?;
    let api = Api::connect(context.world.clone()).await.map_err(failed)?;
    outrigger_controller::take_over_conversion(&api, &namespace, &args.name)
        .await
        .map_err(failed)?;
    output::line(&format!("{namespace}/{} now converts Subscriptions", args.name));
    Ok(())
}

async fn serve(args: ControllerArgs, context: &Context) -> Result<(), Failure> {
    let mut signals = Signals::install()?;
    let settings = settings(&args, context)?;
    let log = LogSettings {
        level: args.log_level,
        filter: context.environment.get("OUTRIGGER_LOG").map(ToOwned::to_owned),
        line_format: logging::line_format("auto", false, LineFormat::Logfmt, Sink::Stdout),
        sink: Sink::Stdout,
        file: None,
        app_id: String::new(),
        instance: settings.pod_name.clone(),
    };
    logging::install(&log, context.world.clone())?;

    let api = Api::connect(context.world.clone()).await.map_err(failed)?;
    let injector =
        Injector { resources: args.sidecar_resources, pull_policy: args.sidecar_pull_policy };
    let shutdown = Box::pin(async move {
        signals.end().await;
    });
    let check = outrigger_controller::Check {
        unsupported_type: outrigger_node::check::unsupported_type,
        written_settings: outrigger_node::check::written_settings,
    };
    outrigger_controller::run(api, settings, Box::new(injector), check, shutdown)
        .await
        .map_err(failed)
}

fn settings(args: &ControllerArgs, context: &Context) -> Result<Settings, Failure> {
    let store = required(args.store.as_deref(), "--store")?;
    // Any other URL may have a password, which every pod would get.
    super::k8s::require_cluster(&store)?;

    let secret = required(context.environment.get(SECRET_VARIABLE), SECRET_VARIABLE)?;
    let previous = context.environment.get("OUTRIGGER_CLUSTER_PREVIOUS_SECRET");
    let store_root =
        outrigger_credentials::pod::store_root(&secret, previous).map_err(|error| {
            Failure::new("OUTR-0001", Exit::Usage, "the cluster's secret cannot be used")
                .at(SECRET_VARIABLE)
                .why(error)
        })?;

    Ok(Settings {
        namespace: required(args.namespace.as_deref(), "--namespace")?,
        name: args.name.clone(),
        pod_name: required(args.pod_name.as_deref(), "--pod-name")?,
        image: required(args.sidecar_image.as_deref(), "--sidecar-image")?,
        pull_secrets: args.sidecar_pull_secrets.clone(),
        store,
        store_root,
        port: args.port,
        metrics_port: args.metrics_port,
    })
}

fn required(value: Option<&str>, name: &str) -> Result<String, Failure> {
    value.filter(|value| !value.is_empty()).map(str::to_owned).ok_or_else(|| {
        Failure::new("OUTR-0001", Exit::Usage, format!("{name} is missing"))
            .help("the Helm chart sets it in the controller's pods")
    })
}

fn failed(error: impl Display) -> Failure {
    Failure::new("OUTR-0030", Exit::Failed, error.to_string())
}
