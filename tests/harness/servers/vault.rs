//! A HashiCorp Vault for tests, with its data in memory.

use super::{Process, START_TIMEOUT};
use crate::{Folder, http, ports, tools, wait};
use anyhow::{Result, ensure};
use serde_json::{Value, json};
use std::process::Command;

/// A server. It stops on drop.
#[derive(Debug)]
pub struct Vault {
    /// Where it listens, on 127.0.0.1, without TLS.
    pub port: u16,
    _process: Process,
    folder: Folder,
}

impl Vault {
    /// The token that may do everything.
    pub const TOKEN: &str = "root-of-this-test";

    /// A server of the caller's own; `secret/` keeps versions.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn start() -> Result<Self> {
        // Vault also listens on the next port.
        let port = loop {
            let port = ports::free();
            let next = ports::free();
            if next == port + 1 {
                break port;
            }
        };
        let folder = Folder::new("vault")?;
        let mut command = Command::new(tools::vault()?);
        command.args(["server", "-dev", "-dev-no-store-token"]);
        command.arg(format!("-dev-root-token-id={}", Self::TOKEN));
        command.arg(format!("-dev-listen-address=127.0.0.1:{port}"));
        let server = Self { port, _process: Process::spawn(&command, folder.path())?, folder };
        wait::within(START_TIMEOUT, "Vault answers", || {
            let response = server.request("GET", "secret/config", &Value::Null).ok()?;
            (response.status == 200).then_some(())
        });
        Ok(server)
    }

    /// A proxy before this server that answers only requests with the header `X-Vault-Request`, and its port.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn proxy(&self) -> Result<(Process, u16)> {
        let port = ports::free();
        let settings = json!({
            "vault": { "address": format!("http://127.0.0.1:{}", self.port) },
            "api_proxy": {},
            "listener": [{ "tcp": {
                "address": format!("127.0.0.1:{port}"), "tls_disable": true, "require_request_header": true,
            } }],
        });
        let file = self.folder.write("proxy/settings.json", &settings.to_string())?;
        let mut command = Command::new(tools::vault()?);
        let process = Process::spawn(
            command.args(["proxy", "-config"]).arg(&file),
            &file.with_file_name(""),
        )?;
        wait::eventually("the proxy refuses a request without the header", || {
            (http::send(port, "GET", "/v1/sys/health", &[], b"").ok()?.status == 412).then_some(())
        });
        Ok((process, port))
    }

    /// Writes another version of a secret.
    ///
    /// # Errors
    /// When the server refuses.
    pub fn write(&self, name: &str, data: &Value) -> Result<()> {
        let answer =
            self.request("POST", &format!("secret/data/{name}"), &json!({ "data": data }))?;
        ensure!(answer.status == 200, "{}", answer.text());
        Ok(())
    }

    /// Deletes the latest version of a secret; its name stays.
    ///
    /// # Errors
    /// When the server refuses.
    pub fn delete(&self, name: &str) -> Result<()> {
        let answer = self.request("DELETE", &format!("secret/data/{name}"), &Value::Null)?;
        ensure!(answer.status == 204, "{}", answer.text());
        Ok(())
    }

    /// Mounts a key-value engine of version 1 at `path`.
    ///
    /// # Errors
    /// When the server refuses.
    pub fn mount_unversioned(&self, path: &str) -> Result<()> {
        let answer =
            self.request("POST", &format!("sys/mounts/{path}"), &json!({ "type": "kv" }))?;
        ensure!(answer.status == 204, "{}", answer.text());
        Ok(())
    }

    fn request(&self, method: &str, path: &str, body: &Value) -> Result<http::Response> {
        let token = [("x-vault-token", Self::TOKEN)];
        http::send(self.port, method, &format!("/v1/{path}"), &token, body.to_string().as_bytes())
    }
}
