//! The test runtime, through its routes, and `simulate`.

mod clock;
mod doubles;
mod processes;
mod simulate;
mod topic_limits;

use anyhow::{Context, Result, ensure};
use outrigger_tests::{
    Folder,
    http::{self, Response},
    tools,
};
use serde_json::{Value, json};
use std::{
    io::{BufRead, BufReader, Lines},
    process::{Child, ChildStdout, Command, Stdio},
};

/// The binary in `home`, with the tests' Python on the path.
fn outrigger(home: &Folder) -> Result<Command> {
    let python = tools::python()?.with_file_name("");
    let mut command = Command::new(std::fs::canonicalize(tools::binary()?)?);
    command.env_clear().env("HOME", home.path()).current_dir(home.path());
    command.env("PATH", format!("{}:{}", python.display(), std::env::var("PATH")?));
    command.env("PYTHONPATH", tools::root().join("tests/apps/mistakes"));
    Ok(command)
}

/// A test runtime for the app `shop`.
struct Kit {
    child: Child,
    port: u16,
    _output: Lines<BufReader<ChildStdout>>,
    _home: Folder,
}

impl Kit {
    fn start(resources: &str, arguments: &[&str]) -> Result<Self> {
        let home = Folder::new("testkit")?;
        if !resources.is_empty() {
            home.write("resources/all.yaml", resources)?;
        }
        let mut command = outrigger(&home)?;
        command.args(["test-runtime", "--until-stdin-closes", "--app-id", "shop"]).args(arguments);
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(std::fs::File::create(home.join("errors"))?)
            .spawn()?;
        let mut output = BufReader::new(child.stdout.take().context("no output")?).lines();
        let ready: Value = output
            .find_map(|line| serde_json::from_str(&line.ok()?).ok())
            .with_context(|| std::fs::read_to_string(home.join("errors")).unwrap_or_default())?;
        Ok(Self {
            child,
            port: serde_json::from_value(ready["port"].clone())?,
            _output: output,
            _home: home,
        })
    }

    fn try_post(&self, path: &str, body: Value) -> Result<Response> {
        http::send(
            self.port,
            "POST",
            path,
            &[("content-type", "application/json")],
            body.to_string().as_bytes(),
        )
    }

    fn post(&self, path: &str, body: Value) -> Result<Value> {
        let response = self.try_post(path, body)?;
        ensure!(response.status < 300, "{path}: {} {}", response.status, response.text());
        Ok(response.json())
    }

    fn get(&self, path: &str) -> Result<Response> {
        http::send(self.port, "GET", path, &[], b"")
    }

    fn control(&self, route: &str, body: Value) -> Result<Value> {
        self.post(&format!("/v1.0-alpha1/test/{route}"), body)
    }

    fn advance(&self, by: &str) -> Result<()> {
        self.control("advance", json!({ "by": by })).map(drop)
    }

    /// One field of each of the `calls` or `events` that `query` selects.
    fn listed(&self, route: &str, query: &str, field: &str) -> Result<Vec<Value>> {
        let listing = self.get(&format!("/v1.0-alpha1/test/{route}?{query}"))?.json();
        Ok(listing[route]
            .as_array()
            .context(listing.clone())?
            .iter()
            .map(|it| it[field].clone())
            .collect())
    }
}

impl Drop for Kit {
    fn drop(&mut self) {
        // This closes its input.
        drop(self.child.wait());
    }
}
