//! The API server of Kubernetes for tests, with its etcd and without any node.

use super::{Process, START_TIMEOUT};
use crate::{Folder, ports, tools, wait};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use std::{
    fs,
    path::PathBuf,
    process::{Command, Output},
};

/// A control plane. It stops on drop.
#[derive(Debug)]
pub struct Kubernetes {
    port: u16,
    folder: Folder,
    _server: Process,
    _etcd: Process,
    /// etcd exits within 30 seconds of losing its folder.
    _data: Folder,
}

/// The users: token, name, uid and group.
const USERS: &str = "token-of-the-admin,admin,1,system:masters\ntoken-of-the-app,app,2\n";

impl Kubernetes {
    /// A control plane of the caller's own.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn start() -> Result<Self> {
        let folder = Folder::new("kubernetes")?;
        let data = Folder::new("kubernetes-etcd")?;
        let port = ports::free();
        let clients = ports::free();
        let peers = ports::free();
        let url = |port| format!("http://127.0.0.1:{port}");
        let mut etcd = Command::new(tools::kubernetes("etcd")?);
        etcd.args([
            "--listen-client-urls",
            &url(clients),
            "--advertise-client-urls",
            &url(clients),
        ]);
        etcd.args(["--listen-peer-urls", &url(peers), "--unsafe-no-fsync", "--data-dir"]);
        etcd.arg(data.join("data"));
        let etcd = Process::spawn(&etcd, data.path())?;
        folder.write("users.csv", USERS)?;
        let key = folder.join("accounts.key");
        let made = Command::new("openssl").args(["genrsa", "-out"]).arg(&key).output()?;
        ensure!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
        let file = |name: &str| folder.join(name).display().to_string();
        let mut server = Command::new(tools::kubernetes("kube-apiserver")?);
        for (flag, value) in [
            ("etcd-servers", url(clients)),
            ("bind-address", "127.0.0.1".to_owned()),
            ("secure-port", port.to_string()),
            ("cert-dir", file("certificates")),
            ("token-auth-file", file("users.csv")),
            ("authorization-mode", "RBAC".to_owned()),
            ("service-account-issuer", "https://kubernetes.default.svc".to_owned()),
            ("service-account-key-file", file("accounts.key")),
            ("service-account-signing-key-file", file("accounts.key")),
            // A webhook is called at its pods, of which there are none. A Service's address could be another machine's.
            ("enable-aggregator-routing", "true".to_owned()),
            ("service-cluster-ip-range", "10.0.0.0/24".to_owned()),
        ] {
            server.arg(format!("--{flag}={value}"));
        }
        let server = Process::spawn(&server, folder.path())?;
        let cluster = Self { port, folder, _server: server, _etcd: etcd, _data: data };
        wait::within(START_TIMEOUT, "Kubernetes is ready", || {
            let response = cluster.request("GET", "/readyz", &Value::Null).ok()?;
            (response == "ok").then_some(())
        });
        Ok(cluster)
    }

    /// Makes an object as the admin, at the path of its kind.
    ///
    /// # Errors
    /// When the server refuses it.
    pub fn make(&self, path: &str, object: &Value) -> Result<()> {
        self.request("POST", path, object).map(drop)
    }

    /// Replaces the object at `path`, as the admin.
    ///
    /// # Errors
    /// When the server refuses it.
    pub fn replace(&self, path: &str, object: &Value) -> Result<()> {
        self.request("PUT", path, object).map(drop)
    }

    /// Makes a secret of text values.
    ///
    /// # Errors
    /// When the server refuses it.
    pub fn secret(&self, namespace: &str, name: &str, data: &Value) -> Result<()> {
        let secret = json!({ "metadata": { "name": name }, "stringData": data });
        self.make(&format!("/api/v1/namespaces/{namespace}/secrets"), &secret)
    }

    /// A kubeconfig file for the user `app`, with `namespace` as the default.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub fn config(&self, namespace: &str) -> Result<PathBuf> {
        self.config_of("app", namespace)
    }

    /// Helm, as the admin in `namespace`.
    ///
    /// # Errors
    /// When it is not installed.
    pub fn helm(&self, namespace: &str) -> Result<Command> {
        let mut helm = Command::new(tools::helm()?);
        helm.env_clear().env("HOME", self.folder.path());
        helm.env("KUBECONFIG", self.config_of("admin", namespace)?);
        Ok(helm)
    }

    /// The object at `path`.
    ///
    /// # Errors
    /// When there is none.
    pub fn get(&self, path: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.request("GET", path, &Value::Null)?)?)
    }

    fn config_of(&self, user: &str, namespace: &str) -> Result<PathBuf> {
        let authority = self.folder.join("certificates/apiserver.crt");
        let config = format!(
            "apiVersion: v1\nkind: Config\ncurrent-context: here\ncontexts:\n- name: here\n  \
             context: {{cluster: c, user: {user}, namespace: {namespace}}}\nclusters:\n- name: c\n  \
             cluster: {{server: 'https://127.0.0.1:{}', certificate-authority: '{}'}}\nusers:\n\
             - name: {user}\n  user: {{token: token-of-the-{user}}}\n",
            self.port,
            authority.display()
        );
        self.folder.write(user, &config)
    }

    fn request(&self, method: &str, path: &str, body: &Value) -> Result<String> {
        let sent = self.folder.join("sent.json");
        fs::write(&sent, body.to_string())?;
        let mut request = Command::new("curl");
        request.args(["--silent", "--show-error", "--fail-with-body", "--insecure", "-X", method]);
        request.args(["-H", "authorization: Bearer token-of-the-admin"]);
        if !body.is_null() {
            request.args(["-H", "content-type: application/json", "--data-binary"]);
            request.arg(format!("@{}", sent.display()));
        }
        let Output { status, stdout, stderr } = request
            .arg(format!("https://127.0.0.1:{}{path}", self.port))
            .output()
            .context("no curl")?;
        let output = String::from_utf8_lossy(&stdout).into_owned();
        ensure!(status.success(), "{path}: {output}{}", String::from_utf8_lossy(&stderr));
        Ok(output)
    }
}
