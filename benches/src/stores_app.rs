//! A runtime whose main store and workflow stores are PostgreSQL databases, with a worker.

use crate::{
    process::{Folder, binary},
    workflow_app::WorkflowApp,
};
use anyhow::{Context, Result, ensure};
use outrigger_tests::{components::component, http, servers::Postgres, wait};
use std::time::Duration;

const STORES: &str = "/v1.0-alpha1/workflow-stores";
const MOVES_TIMEOUT: Duration = Duration::from_secs(120);

/// A database on a server.
pub(crate) struct Database<'a> {
    server: &'a Postgres,
    name: String,
    url: String,
}

impl<'a> Database<'a> {
    pub(crate) fn on(server: &'a Postgres) -> Result<Self> {
        let (name, url) = server.database()?;
        Ok(Self { server, name, url: format!("{url}?sslmode=disable") })
    }

    pub(crate) fn sql(&self, text: &str) -> Result<String> {
        self.server.sql(&self.name, text)
    }

    pub(crate) fn number(&self, query: &str) -> Result<f64> {
        Ok(self.sql(query)?.parse()?)
    }

    /// The commits of its key space so far. Each takes one revision, however many share an SQL transaction.
    pub(crate) fn commits(&self) -> Result<f64> {
        self.number("select revision from outrigger_head")
    }

    /// Lets the key space commit `per_second` times a second.
    ///
    /// A trigger makes each SQL transaction wait for as many turns as it has revisions, so larger batches gain nothing.
    /// Unused turns are kept for 50 ms, which covers the work between two transactions.
    pub(crate) fn cap(&self, per_second: u32) -> Result<()> {
        let statements = format!(
            "create sequence cap_due_us;
             create function cap() returns trigger language plpgsql as $$
             declare
               now_us bigint := extract(epoch from clock_timestamp()) * 1000000;
               due_us bigint := greatest((select last_value from cap_due_us), now_us - 50000)
                 + (new.revision - old.revision) * 1000000 / {per_second};
             begin
               perform setval('cap_due_us', due_us);
               perform pg_sleep((due_us - now_us) / 1000000.0);
               return new;
             end $$;
             create trigger cap before update on outrigger_head for each row
               when (new.revision > old.revision) execute function cap()"
        );
        self.sql(&statements).map(drop)
    }
}

/// Starts an app, and waits until all its partitions are in `stores`. Without any, its instances stay in `main`.
pub(crate) fn start(main: &Database<'_>, stores: &[Database<'_>]) -> Result<WorkflowApp> {
    let names = Vec::from_iter((0..stores.len()).map(|number| format!("stores.s{number}")));
    let entries = names.iter().zip(stores).map(|(name, store)| (name.as_str(), store.url.as_str()));
    let text = component("workflows", "workflow.outrigger", "v1", &Vec::from_iter(entries));
    let home = Folder::new()?;
    let file = home.write("workflows.yaml", &text)?;
    let file = file.to_string_lossy();
    let flags = ["--store", main.url.as_str(), "--resources-path", &file];
    let app = WorkflowApp::start_in(home, &binary()?, &flags)?;
    if stores.is_empty() {
        return Ok(app);
    }

    let port = app.server.port;
    let headers = [("content-type", "application/json")];
    // The first store is refused until the search index is built.
    let mut refusal = String::new();
    let added = wait::poll(wait::SOON, || {
        let response = http::send(port, "POST", &format!("{STORES}/add"), &headers, b"{}").ok()?;
        refusal = response.text();
        (response.status == 202).then_some(())
    });
    ensure!(added.is_some(), "{refusal}\n{}", app.server.log());

    let settled = wait::poll(MOVES_TIMEOUT, || {
        let status = http::send(port, "GET", STORES, &[], b"").ok()?.json();
        (status["isSettled"] == true).then_some(())
    });
    settled.with_context(|| format!("the partitions do not move: {}", app.server.log()))?;
    Ok(app)
}
