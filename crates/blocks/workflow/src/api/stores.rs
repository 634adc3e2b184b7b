//! The routes that list, add and drain the stores of an app's workflows.

use super::{
    codes,
    operation::{self, find},
    parameters::AppQuery,
};
use crate::{
    hub::Action,
    partitions::{ChangeError, StoreState, StoresStatus, TransferStatus, WrongStore},
    workflows::Workflows,
};
use outrigger_keyspace::StoreFault;
use outrigger_server::{
    errors::Fault,
    http::{Exchange, Request, answer::Json},
    routes,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

routes! {
    /// Lists the stores of the app's workflows and sagas, and the move that is under way.
    ListWorkflowStores: Read GET ALPHA1 "workflow-stores" {
        api: "workflows",
        console: Read,
        query: AppQuery,
        answer: Json<WorkflowStores>,
        handler: list,
    }
    /// Adds stores that the app's workflow component names. Instances then move there in the background.
    AddWorkflowStores: Admin POST ALPHA1 "workflow-stores/add" {
        json: StoreNames,
        answer: Json<WorkflowStores, 202>,
        handler: add,
    }
    /// Has the instances of a store move to the others in the background. The store is then removed.
    DrainWorkflowStore: Admin POST ALPHA1 "workflow-stores/{name}/drain" {
        answer: Json<WorkflowStores, 202>,
        handler: drain,
    }
}

/// The stores to add.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
#[serde(default, deny_unknown_fields)]
pub struct StoreNames {
    /// Their names. Without any, all that the component names and the app does not have.
    pub names: Vec<String>,
}

/// Where the instances of an app are.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
#[serde(rename_all = "camelCase", default)]
pub struct WorkflowStores {
    /// The stores apart from the main one.
    pub stores: Vec<WorkflowStore>,
    /// How many of the 256 partitions are in the main store.
    pub partitions_in_main_store: usize,
    /// How many partitions are still to move.
    pub partitions_to_move: usize,
    /// The move that is under way.
    #[serde(rename = "move", skip_serializing_if = "Option::is_none")]
    pub current_move: Option<PartitionMove>,
    /// Whether nothing is left to move, or to delete after a move.
    pub is_settled: bool,
}

/// A store of workflows.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
#[serde(default)]
pub struct WorkflowStore {
    /// Its name in the component.
    pub name: String,
    /// What it is used for.
    pub state: StoreUse,
    /// How many partitions it has.
    pub partitions: usize,
    /// Why it cannot be used now.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
}

/// What a store of workflows is used for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
#[serde(rename_all = "camelCase")]
pub enum StoreUse {
    /// The component names it, but it has not been added, or has been drained.
    #[default]
    Unused,
    /// It has its share of the partitions, or is getting it.
    Active,
    /// It is giving its partitions away.
    Draining,
}

/// Partitions on their way to another store.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
#[serde(rename_all = "camelCase", default)]
pub struct PartitionMove {
    /// The store that they leave, unless that is the main store.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// The store that they go to.
    pub to: String,
    /// How many they are.
    pub partitions: usize,
    /// How many rows have been copied.
    pub copied_rows: u64,
}

impl From<StoreState> for WorkflowStore {
    fn from(StoreState { name, partitions, is_draining, failure }: StoreState) -> Self {
        let state = if is_draining { StoreUse::Draining } else { StoreUse::Active };
        Self { name, state, partitions, failure }
    }
}

impl From<TransferStatus> for PartitionMove {
    fn from(TransferStatus { from, to, partitions, copied_rows }: TransferStatus) -> Self {
        Self { from, to, partitions, copied_rows }
    }
}

/// The names in the component, which only the app's own runtimes know.
fn named_stores(workflows: &Workflows) -> Vec<String> {
    let vault = &workflows.hub().vault;
    if vault.app != *workflows.name().app() {
        return Vec::new();
    }
    vault.storage().stores.keys().cloned().collect()
}

fn store_fault(fault: StoreFault) -> Fault {
    operation::fault(&codes::WORKFLOW_STORES, &fault.into())
}

fn refusal(why: impl Into<String>) -> Fault {
    Fault::new(&codes::WORKFLOW_STORES_REFUSED, why.into())
}

fn change_fault(error: ChangeError) -> Fault {
    match error {
        ChangeError::Store(fault) => store_fault(fault),
        ChangeError::Wrong { why: WrongStore::Unknown(_), .. } => {
            store_fault(StoreFault::Unavailable(error.to_string()))
        }
        refused => refusal(refused.to_string()),
    }
}

async fn describe(workflows: &Workflows) -> Result<WorkflowStores, Fault> {
    let status = Box::pin(workflows.stores()).await.map_err(store_fault)?;
    let status = status.unwrap_or_else(StoresStatus::without_map);
    let mut stores = Vec::from_iter(status.stores.into_iter().map(WorkflowStore::from));
    for name in named_stores(workflows) {
        if stores.iter().all(|store| store.name != name) {
            stores.push(WorkflowStore { name, ..WorkflowStore::default() });
        }
    }

    Ok(WorkflowStores {
        stores,
        partitions_in_main_store: status.in_main_store,
        partitions_to_move: status.to_move,
        current_move: status.transfer.map(PartitionMove::from),
        is_settled: status.is_settled,
    })
}

async fn list(
    x: &Exchange<'_>,
    request: Request<'_, ListWorkflowStores>,
) -> Result<Json<WorkflowStores>, Fault> {
    let workflows = find(x.host, request.query().app_id.get())?;
    let allowed = workflows.hub().access.authorize_for(Action::Get, None).await;
    allowed.map_err(|error| operation::fault(&codes::WORKFLOW_STORES, &error))?;
    describe(&workflows).await.map(Json)
}

async fn add(
    x: &Exchange<'_>,
    request: Request<'_, AddWorkflowStores>,
) -> Result<Json<WorkflowStores, 202>, Fault> {
    let StoreNames { mut names } = request.json().await?;
    let workflows = find(x.host, None)?;
    let named = named_stores(&workflows);
    if named.is_empty() {
        return Err(refusal(
            "this runtime's workflow component has no entry stores.NAME: first name the stores in a component of the type workflow.outrigger",
        ));
    }
    if let Some(unknown) = names.iter().find(|name| !named.contains(name)) {
        let named = named.join(", ");
        return Err(refusal(format!(
            "this runtime's workflow component names no store {unknown:?}, only {named}"
        )));
    }

    let status = Box::pin(workflows.stores()).await.map_err(store_fault)?;
    if status.is_none() {
        Box::pin(check_first_store(&workflows)).await?;
    }
    if names.is_empty() {
        // A drain is called off only for a store that is asked for by its name.
        let added = status.unwrap_or_default().stores;
        names = named
            .into_iter()
            .filter(|name| added.iter().all(|store| store.name != *name))
            .collect();
    }
    Box::pin(workflows.add_stores(&names)).await.map_err(change_fault)?;
    describe(&workflows).await.map(Json)
}

/// Refuses while something depends on all instances being in the main store.
async fn check_first_store(workflows: &Workflows) -> Result<(), Fault> {
    let obstacles = workflows.obstacles_to_stores().await.map_err(store_fault)?;
    if obstacles.is_empty() { Ok(()) } else { Err(refusal(obstacles.join("; "))) }
}

async fn drain(
    x: &Exchange<'_>,
    request: Request<'_, DrainWorkflowStore>,
) -> Result<Json<WorkflowStores, 202>, Fault> {
    let [name] = request.path()?;
    let workflows = find(x.host, None)?;
    match Box::pin(workflows.drain_store(&name)).await {
        // The request is repeated after the drain has ended.
        Err(ChangeError::NotAdded(name)) if named_stores(&workflows).contains(&name) => {}
        drained => drained.map_err(change_fault)?,
    }
    describe(&workflows).await.map(Json)
}
