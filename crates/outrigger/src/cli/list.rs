//! `outrigger list`: the apps that run on this machine. JSON has the field names of `dapr list`.

use super::registry;
use outrigger_command::{
    Context, Outcome,
    output::{self, Column, OutputArgs, OutputFormat},
};
use outrigger_kernel::non_default_namespace;
use serde_json::{Value, json};
use std::process::ExitCode;

/// List running apps.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct ListArgs {
    #[command(flatten)]
    output: OutputArgs,
}

const COLUMNS: [Column; 10] = [
    Column("APP ID", "appId"),
    Column("HTTP", "httpPort"),
    Column("GRPC", "grpcPort"),
    Column("APP PORT", "appPort"),
    Column("HEALTH", "health"),
    Column("COMMAND", "command"),
    Column("CREATED", "created"),
    Column("PID", "daprdPid"),
    Column("APP PID", "app"),
    Column("NAMESPACE", "namespace"),
];

pub(super) async fn run(args: ListArgs, context: Context) -> Outcome {
    let running = context.running();
    let instances = registry::query_all(&running, &context).await.instances;
    let mut rows = Vec::new();
    for runtime in &running {
        let reported = instances.get(&i64::from(runtime.pid)).into_iter().flatten();
        for app in &runtime.apps {
            let reported = reported.clone().find(|instance| instance.app_id == app.app_id);
            rows.push(json!({
                "health": reported.map_or("no answer", |instance| &instance.health),
                "zone": reported.map(|instance| &instance.zone),
                "weight": reported.map(|instance| instance.weight),
                "version": reported.map(|instance| &instance.version),
                "incarnation": reported.map(|instance| instance.incarnation),
                "suspicions": reported.and_then(|instance| instance.heartbeats.as_ref()).map(|heartbeats| heartbeats.suspicions),
                "appId": app.app_id,
                "namespace": app.namespace,
                "httpPort": app.http_port,
                "grpcPort": app.grpc_port,
                "appPort": app.app_port,
                "metricsEnabled": app.metrics_port != 0,
                "metricsPort": app.metrics_port,
                "command": app.command,
                "created": output::time(runtime.since * 1_000),
                "daprdPid": runtime.pid,
                "cliPid": runtime.pid,
                "appPid": app.app_pid,
                "app": app.app_ended.map_or_else(|| app.app_pid.to_string(), |code| format!("ended ({code})")),
                "runTemplatePath": runtime.run_file,
                "dataDir": runtime.data_dir,
            }));
        }
    }

    if rows.is_empty() && args.output.format() == OutputFormat::Table {
        output::note("nothing is running; start something with `outrigger run`");
    } else {
        let is_default =
            |row: &Value| row["namespace"].as_str().and_then(non_default_namespace).is_none();
        let count = COLUMNS.len() - usize::from(rows.iter().all(is_default));
        output::rows(args.output.format(), &COLUMNS[..count], &rows);
    }
    Ok(ExitCode::SUCCESS)
}
