//! A Consul agent for tests, which is its own server and has its data in memory. Its ACLs deny a request without a token.

use super::{Process, START_TIMEOUT, make_certificate};
use crate::{Folder, http, ports, tools, wait};
use anyhow::{Result, ensure};
use serde_json::{Value, json};
use std::{path::PathBuf, process::Command};

/// An agent. It stops on drop.
#[derive(Debug)]
pub struct Consul {
    /// Where it listens, on 127.0.0.1, without TLS.
    pub port: u16,
    /// Where it listens with TLS, under the name `localhost`.
    pub tls_port: u16,
    process: Option<Process>,
    folder: Folder,
}

impl Consul {
    /// The token that may do everything.
    pub const TOKEN: &str = "5ec2e7a1-0f7e-4c57-9d1c-7e57c0a5a1aa";

    /// An agent of the caller's own, which does not run yet.
    ///
    /// # Errors
    /// When its files cannot be written.
    pub fn stopped() -> Result<Self> {
        let folder = Folder::new("consul")?;
        make_certificate(folder.path())?;
        let port = ports::free();
        let tls_port = ports::free();
        let settings = json!({
            "node_name": "test",
            "bind_addr": "127.0.0.1",
            "client_addr": "127.0.0.1",
            "ports": {
                "http": port, "https": tls_port, "server": ports::free(), "serf_lan": ports::free(),
                "serf_wan": -1, "dns": -1, "grpc": -1,
            },
            "disable_update_check": true,
            "connect": { "enabled": false },
            "cert_file": folder.join("server.crt"),
            "key_file": folder.join("server.key"),
            "acl": {
                "enabled": true,
                "default_policy": "deny",
                "tokens": { "master": Self::TOKEN, "agent": Self::TOKEN },
            },
        });
        folder.write("settings.json", &settings.to_string())?;
        Ok(Self { port, tls_port, process: None, folder })
    }

    /// Starts it, with an empty catalog.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn start(&mut self) -> Result<()> {
        let mut command = Command::new(tools::consul()?);
        command.args(["agent", "-dev", "-config-file"]).arg(self.folder.join("settings.json"));
        self.process = Some(Process::spawn(&command, self.folder.path())?);
        wait::within(START_TIMEOUT, "Consul lists itself", || self.instances("consul").ok()?.pop());
        Ok(())
    }

    /// Kills it.
    pub fn kill(&mut self) {
        if let Some(process) = self.process.take() {
            process.kill();
        }
    }

    /// The file with its certificate.
    #[must_use]
    pub fn certificate(&self) -> PathBuf {
        self.folder.join("server.crt")
    }

    /// The instances of `service` whose checks pass.
    ///
    /// # Errors
    /// When the agent refuses.
    pub fn instances(&self, service: &str) -> Result<Vec<Value>> {
        let listed = self.request("GET", &format!("health/service/{service}?passing"))?;
        Ok(serde_json::from_value(listed)?)
    }

    /// Sends a request without a body to `path`, below `/v1/`.
    ///
    /// # Errors
    /// When the agent refuses.
    pub fn request(&self, method: &str, path: &str) -> Result<Value> {
        let token = [("x-consul-token", Self::TOKEN)];
        let response = http::send(self.port, method, &format!("/v1/{path}"), &token, b"")?;
        ensure!(response.status == 200, "{path}: {}", response.text());
        Ok(response.json())
    }
}
