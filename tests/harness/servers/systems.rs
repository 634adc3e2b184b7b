//! The servers and emulators that are reached through `outrigger-components`.

use super::{Process, START_TIMEOUT};
use crate::{Folder, components, http, ports, tools, wait};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use std::{fs, net::TcpStream, process::Command};

const INITIATE_REPLICA_SET: &str = "
import sys, pymongo
host = sys.argv[1]
members = [{'_id': 0, 'host': host}]
pymongo.MongoClient(host, directConnection=True).admin.command('replSetInitiate', {'_id': 'tests', 'members': members})
pymongo.MongoClient(host, replicaSet='tests').tests.ready.insert_one({})
";

/// A server on 127.0.0.1. On drop it stops, and its data is removed.
#[derive(Debug)]
pub struct System {
    /// Where it listens.
    pub port: u16,
    /// The metadata entries by which a component reaches it.
    pub entries: Vec<(&'static str, String)>,
    _process: Process,
    folder: Folder,
}

impl System {
    /// MariaDB, which accepts any user.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn mariadb() -> Result<Self> {
        let port = ports::free();
        let folder = Folder::new("mariadb")?;
        let mut command = Command::new(tools::installed("/usr/sbin/mariadbd")?);
        command.args([
            "--no-defaults",
            "--skip-grant-tables",
            "--skip-name-resolve",
            "--user=root",
        ]);
        command.args([
            "--character-set-server=utf8mb4",
            "--innodb-stats-persistent=0",
            "--socket=socket",
        ]);
        command.args(["--bind-address=127.0.0.1", &format!("--port={port}")]);
        command.arg(format!("--datadir={}", folder.path().display()));
        let entries = vec![("connectionString", format!("tests@tcp(127.0.0.1:{port})/"))];
        Self::start(&command, port, folder, entries)
    }

    /// MongoDB as a replica set with one member.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn mongodb() -> Result<Self> {
        let mut server = Self::mongod(&["--replSet=tests", "--setParameter=enableTestCommands=1"])?;
        let mut initiate = Command::new(tools::installed(".tools/mongodb/bin/python")?);
        initiate.args(["-c", INITIATE_REPLICA_SET, &format!("127.0.0.1:{}", server.port)]);
        ensure!(initiate.status()?.success(), "no replica set: {}", server.log());
        server.entries.push(("params", "?replicaSet=tests".to_owned()));
        Ok(server)
    }

    /// MongoDB with options as on its command line. Without any, it has no transactions.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn mongod(options: &[&str]) -> Result<Self> {
        let port = ports::free();
        let folder = Folder::new("mongodb")?;
        let mut command = Command::new(tools::installed(".tools/mongodb/bin/mongod")?);
        command.args(["--bind_ip=127.0.0.1", "--nounixsocket", &format!("--port={port}")]);
        command.args(options).arg("--dbpath").arg(folder.path());
        Self::start(&command, port, folder, vec![("host", format!("127.0.0.1:{port}"))])
    }

    /// Mosquitto.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn mosquitto() -> Result<Self> {
        Self::mosquitto_with("")
    }

    /// Mosquitto with `more` lines in its configuration.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn mosquitto_with(more: &str) -> Result<Self> {
        let port = ports::free();
        let folder = Folder::new("mosquitto")?;
        let settings = format!(
            "listener {port} 127.0.0.1\nallow_anonymous true\nmax_queued_messages 0\nset_tcp_nodelay true\n{more}\n"
        );
        let mut command = Command::new(tools::installed(".tools/mosquitto/sbin/mosquitto")?);
        command.arg("-c").arg(folder.write("mosquitto.conf", &settings)?);
        Self::start(&command, port, folder, vec![("url", format!("tcp://127.0.0.1:{port}"))])
    }

    /// An SMTP server that writes each mail to its [log](Self::log), and passes none on.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn smtp() -> Result<Self> {
        tools::installed("/usr/lib/python3/dist-packages/aiosmtpd")?;
        let port = ports::free();
        let mut command = Command::new("/usr/bin/python3");
        command.args([
            "-u",
            "-m",
            "aiosmtpd",
            "--nosetuid",
            "--listen",
            &format!("127.0.0.1:{port}"),
        ]);
        let entries = vec![("host", "127.0.0.1".to_owned()), ("port", port.to_string())];
        Self::start(&command, port, Folder::new("smtp")?, entries)
    }

    /// One service of Azurite: `blob`, `queue` or `table`.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn azurite(service: &str) -> Result<Self> {
        let port = ports::free();
        let endpoint = format!("http://127.0.0.1:{port}");
        let mut entries = vec![
            ("accountName", "tests".to_owned()),
            ("accountKey", super::bucket::AZURE_KEY.to_owned()),
        ];
        entries.extend(match service {
            "table" => {
                [("serviceURL", format!("{endpoint}/tests")), ("tableName", "tests".to_owned())]
            }
            "queue" => [("endpoint", endpoint), ("queueName", "tests".to_owned())],
            _ => [("endpoint", endpoint), ("containerName", "tests".to_owned())],
        });
        Self::start(&super::bucket::azurite(service, port)?, port, Folder::new("azurite")?, entries)
    }

    /// moto, with a table of DynamoDB.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn moto() -> Result<Self> {
        let port = ports::free();
        let mut command = Command::new(tools::installed(".tools/moto/bin/python")?);
        command.arg(tools::root().join("tests/apps/moto_server.py")).arg(port.to_string());
        let entries = vec![
            ("endpoint", format!("http://127.0.0.1:{port}")),
            ("region", "us-east-1".to_owned()),
            ("accessKey", "tests".to_owned()),
            ("secretKey", "tests".to_owned()),
            ("table", "tests".to_owned()),
            ("ttlAttributeName", "expiry".to_owned()),
        ];
        let server = Self::start(&command, port, Folder::new("moto")?, entries)?;
        let table = json!({
            "TableName": "tests",
            "BillingMode": "PAY_PER_REQUEST",
            "KeySchema": [{"AttributeName": "key", "KeyType": "HASH"}],
            "AttributeDefinitions": [{"AttributeName": "key", "AttributeType": "S"}],
        });
        server.aws("dynamodb", "DynamoDB_20120810.CreateTable", &table)?;
        Ok(server)
    }

    /// Calls an operation of moto.
    ///
    /// # Errors
    /// When it fails.
    pub fn aws(&self, service: &str, target: &str, request: &Value) -> Result<Value> {
        let headers = [("content-type", "application/x-amz-json-1.0"), ("x-amz-target", target)];
        Ok(self.call_aws(service, &headers, &request.to_string())?.json())
    }

    /// Calls an operation of a service of moto that takes forms, such as SNS.
    ///
    /// # Errors
    /// When it fails.
    pub fn aws_form(&self, service: &str, form: &str) -> Result<()> {
        let headers = [("content-type", "application/x-www-form-urlencoded")];
        self.call_aws(service, &headers, form).map(drop)
    }

    fn call_aws(
        &self,
        service: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> Result<http::Response> {
        // moto takes the service from the signature, which it does not check.
        let signature = format!(
            "AWS4-HMAC-SHA256 Credential=tests/20260101/us-east-1/{service}/aws4_request, Signature=0"
        );
        let headers = [headers, &[("authorization", signature.as_str())]].concat();
        let response = http::send(self.port, "POST", "/", &headers, body.as_bytes())?;
        ensure!(response.status == 200, "{service} {body}: {}", response.text());
        Ok(response)
    }

    fn start(
        command: &Command,
        port: u16,
        folder: Folder,
        entries: Vec<(&'static str, String)>,
    ) -> Result<Self> {
        let process = Process::spawn(command, folder.path())?;
        let server = Self { port, entries, _process: process, folder };
        let connection = wait::poll(START_TIMEOUT, || TcpStream::connect(("127.0.0.1", port)).ok());
        connection.with_context(|| format!("{command:?} does not listen: {}", server.log()))?;
        Ok(server)
    }

    /// What it has printed.
    #[must_use]
    pub fn log(&self) -> String {
        fs::read_to_string(self.folder.join("log")).unwrap_or_default()
    }

    /// Its entries, and `more`.
    #[must_use]
    pub fn entries_with<'a>(&'a self, more: &[(&'a str, &'a str)]) -> Vec<(&'a str, &'a str)> {
        let own = self.entries.iter().map(|(name, value)| (*name, value.as_str()));
        own.chain(more.iter().copied()).collect()
    }

    /// A component file for it, with `more` entries.
    #[must_use]
    pub fn component(&self, name: &str, kind: &str, more: &[(&str, &str)]) -> String {
        components::component(name, kind, "v1", &self.entries_with(more))
    }
}
