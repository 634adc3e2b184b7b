//! The startup banner of `run`: where things are and what to do next.

use super::RunOptions;
use crate::launch::Launch;
use outrigger_command::dapr_output::{Mark, print};
use outrigger_console::Console;
use outrigger_kernel::World;
use outrigger_membership::cluster_file::ClusterFile;
use outrigger_node::{FolderRole, Node, Ports, Sidecar};
use outrigger_settings::{data_dir, node::DataLocation};
use std::{
    fmt::Write,
    io::{IsTerminal, Write as _, stderr},
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

/// The banner that is printed before any app output.
pub(super) fn head(
    launch: &Launch,
    sidecars: &[Arc<Sidecar>],
    node: &Node,
    console: Option<String>,
    options: &RunOptions,
) -> String {
    let data = match &launch.node.data {
        DataLocation::Memory => {
            "in memory (gone afterwards; leave out `--ephemeral` to keep it)".to_owned()
        }
        DataLocation::Host(host) => format!("at {host} (kept there)"),
        DataLocation::Database(_) => "in PostgreSQL (kept there)".to_owned(),
        DataLocation::Folder(folder) => {
            let shared = match node.folder_role() {
                Some(FolderRole::Shares(Some(pid))) => {
                    format!("shared with process {pid}, which holds it; ")
                }
                Some(FolderRole::Shares(None)) => {
                    "shared with another process, which holds it; ".to_owned()
                }
                Some(FolderRole::Holds) | None => String::new(),
            };

            let kept = match ClusterFile::read(folder) {
                Ok(Some(node)) => format!(
                    "node {} of a cluster; `outrigger cluster status` shows all",
                    node.address
                ),
                _ => "kept; `--ephemeral` to discard".to_owned(),
            };
            format!("{} ({shared}{kept})", data_dir::show(folder, &options.environment))
        }
    };

    let mut out = format!("\n  Outrigger {}  data {data}\n\n", env!("CARGO_PKG_VERSION"));
    match sidecars {
        [sidecar] => one_app(&mut out, sidecar),
        sidecars => several_apps(&mut out, sidecars),
    }
    if let Some(console) = console {
        line(&mut out, "Console", &console);
    }
    for moved in sidecars.iter().flat_map(|sidecar| &sidecar.ports().moved) {
        line(&mut out, "", moved);
    }

    let components = node.component_summary();
    // Lines end between components, so that they fit 80 columns.
    let mut lists = vec![String::new()];
    for component in components.list.split_inclusive(", ") {
        match lists.last_mut().filter(|list| list.is_empty() || list.len() + component.len() <= 62)
        {
            Some(list) => list.push_str(component),
            None => lists.push(component.to_owned()),
        }
    }

    for (at, list) in lists.iter().enumerate() {
        line(&mut out, if at == 0 { "Components" } else { "" }, list.trim_end());
    }
    if components.defaults {
        line(&mut out, "", "defaults, because no resource is a component");
    }
    out.push('\n');
    out
}

/// How to open the console. A link with a token goes only to a terminal, since logs are kept and shared.
pub(super) fn console(url: &str, console: &Console, world: &dyn World) -> String {
    let token = if stderr().is_terminal() { console.terminal_token(world) } else { None };
    match token {
        Some(token) => format!("{url}/#token={token}"),
        None => format!("{url}  (`outrigger console` signs you in)"),
    }
}

fn one_app(out: &mut String, sidecar: &Sidecar) {
    let ports = sidecar.ports();
    let http = format!("http://127.0.0.1:{:<6} (DAPR_HTTP_PORT set for your app)", ports.http);
    line(out, "Dapr HTTP API", &http);
    line(out, "Dapr gRPC API", &format!("http://127.0.0.1:{:<6} (DAPR_GRPC_PORT)", ports.grpc));
    metrics(out, sidecar);
}

fn several_apps(out: &mut String, sidecars: &[Arc<Sidecar>]) {
    let width = sidecars.iter().map(|sidecar| sidecar.app_id().len()).max().unwrap_or_default();
    for (index, sidecar) in sidecars.iter().enumerate() {
        let id = sidecar.app_id();
        let ports = sidecar.ports();
        let title = if index == 0 { "Apps" } else { "" };
        line(out, title, &format!("{id:<width$}  HTTP {}  gRPC {}", ports.http, ports.grpc));
    }
    if let Some(sidecar) = sidecars.first() {
        metrics(out, sidecar);
    }
}

fn metrics(out: &mut String, sidecar: &Sidecar) {
    let Some(port) = sidecar.ports().metrics else { return };
    let bound = sidecar.settings().ports.metrics_address;
    let host = if bound.is_unspecified() { Ipv4Addr::LOCALHOST.into() } else { bound };
    line(out, "Metrics", &format!("http://{}/metrics", SocketAddr::new(host, port)));
}

fn line(out: &mut String, title: &str, text: &str) {
    // Writing to a string cannot fail.
    let _ = writeln!(out, "  {title:<15} {text}");
}

/// The line that reports readiness.
pub(super) fn ready(took: Duration) -> String {
    format!("  ready in {:.2} s   Ctrl-C stops\n\n", took.as_secs_f64())
}

/// Prints the startup lines of Dapr's CLI.
pub(super) fn as_dapr(launch: &Launch, sidecars: &[Arc<Sidecar>]) {
    for (app, sidecar) in launch.apps.iter().zip(sidecars) {
        let id = sidecar.app_id();
        let Ports { http, grpc, .. } = sidecar.ports();
        let ports = format!("HTTP Port: {http}. gRPC Port: {grpc}");
        if launch.run_file.is_none() {
            print(Mark::Info, &format!("Starting Dapr with id {id}. {ports}"));
            continue;
        }
        print(Mark::Info, &format!("Validating config and starting app {id:?}"));
        print(Mark::Info, &format!("Started Dapr with app id {id:?}. {ports}"));
        let folder = app.logs_dir.display();
        print(Mark::Info, &format!("Writing log files to directory : {folder}"));
    }
}

/// The line with which Dapr's CLI reports that the app is up; there is none with a run file.
pub(super) fn dapr_ready_line(launch: &Launch) -> Option<&'static str> {
    let has_command = launch.apps.iter().any(|app| app.command.is_some());
    match (&launch.run_file, has_command) {
        (Some(_), _) => None,
        (None, true) => {
            Some("You're up and running! Both Dapr and your app logs will appear here.\n")
        }
        (None, false) => Some("You're up and running! Dapr logs will appear here.\n"),
    }
}

/// Prints `text` to stderr.
pub(super) fn show(text: &str) {
    drop(std::io::stderr().lock().write_all(text.as_bytes()));
}
