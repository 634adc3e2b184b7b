//! Object storage for tests: moto for S3, and Azurite for Azure Blob Storage.

use super::{Process, START_TIMEOUT};
use crate::{Folder, Start, http, ports, tools, wait};
use anyhow::{Result, ensure};
use std::process::Command;

/// Azurite checks signatures with it.
pub(super) const AZURE_KEY: &str = "a2V5IG9mIHRoZSB0ZXN0cw==";
/// Signs the one request that the product does not make, as Azure's documentation describes.
const CREATE_CONTAINER: &str = r#"
const [port, key] = process.argv.slice(1);
const headers = { "x-ms-date": new Date().toUTCString(), "x-ms-version": "2021-08-06" };
const lines = Object.entries(headers).map((header) => header.join(":") + "\n").join("");
const text = "PUT" + "\n".repeat(12) + lines + "/tests/tests/backups\nrestype:container";
headers.authorization = "SharedKey tests:" + require("crypto").createHmac("sha256", Buffer.from(key, "base64")).update(text).digest("base64");
fetch(`http://127.0.0.1:${port}/tests/backups?restype=container`, { method: "PUT", headers }).then((it) => process.exit(it.ok ? 0 : 1));
"#;

/// The command that starts one service of Azurite, with the account `tests`.
pub(super) fn azurite(service: &str, port: u16) -> Result<Command> {
    let main = format!(".tools/azurite/node_modules/azurite/dist/src/{service}/main.js");
    let mut command = Command::new("env");
    command.arg(format!("AZURITE_ACCOUNTS=tests:{AZURE_KEY}")).arg(tools::node()?.0);
    command.arg(tools::installed(&main)?);
    command.args(["--inMemoryPersistence", "--disableTelemetry", "--skipApiVersionCheck"]);
    command.args([format!("--{service}Port"), port.to_string()]);
    Ok(command)
}

/// A server with one empty bucket. It stops on drop.
#[derive(Debug)]
pub struct Bucket {
    /// The location of a prefix in it.
    pub url: &'static str,
    /// The environment variables that lead to it.
    pub variables: Vec<(&'static str, String)>,
    /// Where it listens, on 127.0.0.1.
    pub port: u16,
    _process: Process,
    _folder: Folder,
}

impl Bucket {
    /// A bucket of moto.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn s3() -> Result<Self> {
        let port = ports::free();
        let mut command = Command::new(tools::installed(".tools/moto/bin/python")?);
        command.args(["-m", "moto.server", "--port", &port.to_string()]);
        let variables = vec![
            ("AWS_ENDPOINT", format!("http://127.0.0.1:{port}")),
            ("AWS_ACCESS_KEY_ID", "tests".to_owned()),
            ("AWS_SECRET_ACCESS_KEY", "tests".to_owned()),
        ];
        let bucket = Self::start(&command, port, "s3://backups/shop", variables)?;
        ensure!(http::send(port, "PUT", "/backups", &[], b"")?.status == 200);
        Ok(bucket)
    }

    /// A container of Azurite.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn azure() -> Result<Self> {
        let port = ports::free();
        let (node, _) = tools::node()?;
        let command = azurite("blob", port)?;
        let variables = vec![
            ("AZURE_STORAGE_ENDPOINT", format!("http://127.0.0.1:{port}/tests")),
            ("AZURE_STORAGE_ACCOUNT_NAME", "tests".to_owned()),
            ("AZURE_STORAGE_ACCOUNT_KEY", AZURE_KEY.to_owned()),
        ];
        let bucket = Self::start(&command, port, "az://backups/shop", variables)?;
        ensure!(
            Command::new(node)
                .args(["-e", CREATE_CONTAINER, &port.to_string(), AZURE_KEY])
                .status()?
                .success()
        );
        Ok(bucket)
    }

    fn start(
        command: &Command,
        port: u16,
        url: &'static str,
        variables: Vec<(&'static str, String)>,
    ) -> Result<Self> {
        let folder = Folder::new("bucket")?;
        let process = Process::spawn(command, folder.path())?;
        wait::within(START_TIMEOUT, "the object storage", || {
            http::send(port, "GET", "/", &[], b"").ok()
        });
        Ok(Self { url, variables, port, _process: process, _folder: folder })
    }

    /// Has `start` take its backups here.
    #[must_use]
    pub fn receives(&self, start: Start) -> Start {
        self.variables.iter().fold(start.flag("--backup-to", self.url), |start, (name, value)| {
            start.environment(name, value)
        })
    }
}
