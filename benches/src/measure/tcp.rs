//! How much does a `TCPRoute` carry, beside nginx's `stream` module?

use super::data::compared;
use crate::{
    process::{Folder, Server, binary, part, port},
    report::Figure,
};
use anyhow::{Context, Result, ensure};
use serde_json::json;
use std::process::Command;

/// Where Debian has it.
const STREAM_MODULE: &str = "/usr/lib/nginx/modules/ngx_stream_module.so";
const GOAL: f64 = 0.9;

/// The question, the arguments of `redis-benchmark`, and the requests of one round.
const LOADS: [(&str, &str, u64); 3] = [
    ("small messages, 32 connections", "-t ping_mbulk -c 32", 40_000),
    ("messages of 256 KiB, 4 connections", "-t set -d 262144 -c 4", 3_000),
    ("a connection for each message", "-t ping_mbulk -c 8 -k 0", 2_000),
];

fn started(command: Command, port: u16, home: &Folder) -> Result<Server> {
    let mut server = Server::start(command, port, home.path())?;
    server.wait_open()?;
    Ok(server)
}

fn redis(home: &Folder) -> Result<Server> {
    let port = port()?;
    let mut command = Command::new("redis-server");
    command.args(["--port", &port.to_string(), "--bind", "127.0.0.1", "--save", ""]);
    started(command, port, home)
}

fn gateway(home: &Folder, backend: &Server) -> Result<Server> {
    let port = port()?;
    let document = |kind, spec| json!({"apiVersion": "gateway.networking.k8s.io/v1", "kind": kind, "metadata": {"name": "cache"}, "spec": spec});
    let listener = document(
        "Gateway",
        json!({"listeners": [{"name": "cache", "port": port, "protocol": "TCP"}]}),
    );
    let route = document(
        "TCPRoute",
        json!({"rules": [{"backendRefs": [{"name": "127.0.0.1", "port": backend.port}]}]}),
    );
    let file = home.write("routes.yaml", &format!("{listener}\n---\n{route}\n"))?;

    let mut command = Command::new(binary()?);
    command.args(["gateway", "--log-level=warn", "--data-dir=data", "--resources-path"]).arg(file);
    command.env_clear().env("HOME", home.path()).current_dir(home.path());
    started(command, port, home)
}

fn nginx(home: &Folder, backend: &Server) -> Result<Server> {
    let port = port()?;
    let text = format!(
        "load_module {STREAM_MODULE};\ndaemon off;\nmaster_process off;\npid stream.pid;\nerror_log stream.log crit;\n\
         events {{ worker_connections 15000; }}\n\
         stream {{ server {{ listen 127.0.0.1:{port} backlog=4096; proxy_buffer_size 64k; proxy_pass 127.0.0.1:{}; }} }}\n",
        backend.port
    );
    let mut command = Command::new("nginx");
    command.arg("-p").arg(home.path()).arg("-c").arg(home.write("stream.conf", &text)?);
    started(command, port, home)
}

fn rate(server: &Server, arguments: &str, requests: u64) -> Result<f64> {
    let mut command = Command::new("redis-benchmark");
    command.args(["--csv", "-p", &server.port.to_string(), "-n", &part(requests).to_string()]);
    let output = command.args(arguments.split(' ')).output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

    let text = String::from_utf8(output.stdout)?;
    let field = text.lines().last().and_then(|row| row.split(',').nth(1));
    Ok(field.context("redis-benchmark has printed no rate")?.trim_matches('"').parse()?)
}

pub(crate) fn run() -> Result<Vec<Figure>> {
    let home = Folder::new()?;
    let redis = redis(&home)?;
    let ours = gateway(&home, &redis)?;
    let nginx = nginx(&home, &redis)?;

    let mut figures = Vec::new();
    for (question, arguments, requests) in LOADS {
        let through_ours = |_| rate(&ours, arguments, requests);
        let through_nginx = |_| rate(&nginx, arguments, requests);
        figures.push(compared(question, &through_ours, ("nginx", &through_nginx), GOAL)?);
    }
    Ok(figures)
}
