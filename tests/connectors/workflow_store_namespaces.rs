//! One app id in two namespaces, each with workflow stores of its own: they stay apart, and a purge leaves no row.

use crate::workflow_stores::shop::{
    end_of_rally, refusal, reload, shop, start_rally, stores_command, worker,
};
use anyhow::{Result, ensure};
use outrigger_tests::{
    Folder, Node, Start, eventually,
    orders::{outrigger, post},
    servers::Postgres,
    wait::{self, SOON},
};
use serde_json::json;

const ISOLATED: &str = "live";
const SHARED: &str = "default";
/// Enough for each store to get some, and for some children to be in another store than their parents.
const RALLIES: u32 = 12;
/// What the ids of all rallies begin with.
const CUSTOMER: &str = "customer-ada";

/// The app in one namespace.
struct Tenant {
    namespace: &'static str,
    /// The name and the address of the databases of the stores `a` and `b`.
    databases: [(String, String); 2],
}

impl Tenant {
    /// The isolated one and the other, with their main store in `data`.
    fn both(data: &Folder) -> Result<[Self; 2]> {
        let folder = data.path().display();
        outrigger(&format!("namespace create {ISOLATED} --data-dir {folder}"), &[])?;
        Ok([Self::new(ISOLATED)?, Self::new(SHARED)?])
    }

    fn new(namespace: &'static str) -> Result<Self> {
        let server = Postgres::shared()?;
        Ok(Self { namespace, databases: [server.database()?, server.database()?] })
    }

    fn stores(&self) -> [(&str, &str); 2] {
        [("a", &self.databases[0].1), ("b", &self.databases[1].1)]
    }

    fn sidecar(&self, stores: &[(&str, &str)], data: &Folder) -> Start {
        shop(stores).flag("--namespace", self.namespace).data(data.path())
    }

    /// Starts a runtime, and adds the stores.
    fn start(&self, data: &Folder) -> Result<Node> {
        let node = self.sidecar(&self.stores(), data).ready()?;
        stores_command(&node, "add")?;
        Ok(node)
    }

    /// The input of its instances.
    fn input(&self) -> String {
        format!("Lovelace Lane in {}", self.namespace)
    }

    fn start_rallies(&self, node: &Node) {
        rally_ids().for_each(|id| start_rally(node, &id, &self.input()));
    }

    /// Checks the results of the rallies, and returns the ids of their children.
    fn end_of_rallies(&self, node: &Node) -> Result<Vec<String>> {
        rally_ids().map(|id| end_of_rally(node, &id, &self.input())).collect()
    }

    /// For each store, the rows of all its tables that have one of `texts`, as text or as bytes.
    fn rows_with(&self, texts: &[String]) -> Result<[String; 2]> {
        let server = Postgres::shared()?;
        let patterns =
            texts.iter().map(|it| format!("'%{it}%', '%' || encode('{it}', 'hex') || '%'"));
        let patterns = Vec::from_iter(patterns).join(", ");
        let select = |table: &str| {
            format!(
                "select '{table}', t::text from {table} t where t::text like any (array[{patterns}])"
            )
        };
        let search = |database: &str| {
            let tables = server.sql(database, "select relname from pg_stat_user_tables")?;
            server.sql(database, &Vec::from_iter(tables.lines().map(select)).join(" union all "))
        };
        Ok([search(&self.databases[0].0)?, search(&self.databases[1].0)?])
    }

    fn is_in_each_store(&self, text: &str) -> Result<bool> {
        Ok(self.rows_with(&[text.to_owned()])?.iter().all(|rows| !rows.is_empty()))
    }
}

fn rally_ids() -> impl Iterator<Item = String> {
    (0..RALLIES).map(|number| format!("{CUSTOMER}-{number}"))
}

#[test]
fn equal_ids_stay_apart_and_a_purge_leaves_no_row_in_its_namespace() -> Result<()> {
    let data = Folder::new("stores")?;
    let tenants = Tenant::both(&data)?;
    let nodes = [tenants[0].start(&data)?, tenants[1].start(&data)?];
    let _workers = [worker(&nodes[0])?, worker(&nodes[1])?];
    tenants.iter().zip(&nodes).for_each(|(tenant, node)| tenant.start_rallies(node));
    for (tenant, node) in tenants.iter().zip(&nodes) {
        tenant.end_of_rallies(node)?;
    }
    assert_eq!(tenants[0].rows_with(&[tenants[1].input()])?, ["", ""]);
    assert_eq!(tenants[1].rows_with(&[tenants[0].input()])?, ["", ""]);

    // The second namespace still has all its instances after the purge in the first.
    for (tenant, node) in tenants.iter().zip(&nodes) {
        let mut traces = tenant.end_of_rallies(node)?;
        for text in [CUSTOMER.to_owned(), tenant.input()] {
            ensure!(tenant.is_in_each_store(&text)?, "the search does not find {text}");
            traces.push(text);
        }
        for id in rally_ids() {
            post(node, &format!("/v1.0/workflows/dapr/{id}/purge"), &json!({}))?;
        }
        // The children follow a moment later.
        wait::poll(SOON, || tenant.rows_with(&traces).ok().filter(|rows| *rows == ["", ""]));
        assert_eq!(tenant.rows_with(&traces)?, ["", ""], "in {}", tenant.namespace);
        node.assert_no_panic();
    }
    Ok(())
}

#[test]
fn the_database_of_another_namespace_is_refused() -> Result<()> {
    const CAUSE: &str = "its database belongs to another app";
    let data = Folder::new("stores")?;
    let [isolated, shared] = Tenant::both(&data)?;
    let refuses = |tenant: &Tenant, stores: &[(&str, &str)]| {
        let log = refusal(tenant.sidecar(stores, &data))?;
        ensure!(log.contains("OUTR-0015") && log.contains(CAUSE), "{log}");
        Ok(())
    };
    let isolated_node = isolated.start(&data)?;
    // So far, this namespace has no stores to compare with.
    refuses(&shared, &isolated.stores())?;
    let shared_node = shared.start(&data)?;

    for (tenant, node, other) in
        [(&isolated, &isolated_node, &shared), (&shared, &shared_node, &isolated)]
    {
        let mixed = [tenant.stores()[0], other.stores()[1]];
        refuses(tenant, &mixed)?;
        reload(node, &mixed)?;
        eventually("a refused reload", || node.log().contains(CAUSE).then_some(()));

        // It goes on with its own databases.
        tenant.start_rallies(node);
        ensure!(tenant.is_in_each_store(&tenant.input())?);
        assert_eq!(other.rows_with(&[tenant.input()])?, ["", ""]);
    }
    Ok(())
}
