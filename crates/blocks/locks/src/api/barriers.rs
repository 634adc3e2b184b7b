//! HTTP routes for barriers: parties wait until all of them have arrived.

use super::{
    messages::{LockBody, required},
    operation::{none_on_timeout, run},
};
use crate::api::{LockStore, codes};
use outrigger_kernel::Deadline;
use outrigger_server::{
    errors::{Fault, malformed},
    http::{Exchange, Request, answer::Json},
    routes,
};
use schemars::JsonSchema;
use serde::Serialize;
use std::time::Duration;

routes! {
    /// Waits until all parties have arrived at a barrier. It needs `barrierId`, `party` and `parties`.
    ArriveAtBarrier: App POST ALPHA1 "barrier/{store}" {
        api: "lock",
        json: LockBody,
        answer: Json<BarrierPassage>,
        handler: arrive,
    }
    /// Returns the parties that wait at a barrier.
    GetBarrier: Read GET ALPHA1 "barrier/{store}/{barrier}" {
        api: "lock",
        answer: Json<BarrierStatus>,
        handler: barrier,
    }
}

/// The result of waiting at a barrier.
#[derive(Debug, Serialize, JsonSchema)]
pub struct BarrierPassage {
    /// Whether all parties arrived in time.
    pub success: bool,
    /// It is the same for all parties that pass together, and grows with every passage.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub generation: Option<u64>,
    /// The party's position in the order of arrival, from 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub place: Option<u32>,
}

/// Who waits at a barrier.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct BarrierStatus {
    /// The barrier.
    pub barrier_id: String,
    /// How many parties it waits for; 0 while none has arrived.
    pub parties: u32,
    /// The parties that wait, in the order of arrival.
    pub arrived: Vec<String>,
}

async fn arrive(
    x: &Exchange<'_>,
    request: Request<'_, ArriveAtBarrier>,
) -> Result<Json<BarrierPassage>, Fault> {
    let [store] = request.path()?;
    let store = LockStore::find(x.host, &store)?;
    let request = request.json_with(LockBody::parse).await?;
    let barrier = required(&request.barrier_id, "barrierId")?;
    let party = required(&request.party, "party")?;
    let parties = request.parties.ok_or_else(|| malformed("parties is missing"))?;
    let wait = request.wait()?;
    let barrier = store.physical(barrier)?;
    let until = Deadline::after(&*x.host.world, wait.unwrap_or(Duration::MAX));
    let until = x.deadline_after(wait).earliest(until);
    let locks = store.embedded("barriers")?;
    let arriving = async { none_on_timeout(locks.arrive(&barrier, party, parties, until).await) };
    let passed = run(&store, "arrive", &codes::BARRIER, Box::pin(arriving)).await?;
    let (generation, place) = passed.map(|passed| (passed.generation, passed.place)).unzip();
    Ok(Json(BarrierPassage { success: generation.is_some(), generation, place }))
}

async fn barrier(
    x: &Exchange<'_>,
    request: Request<'_, GetBarrier>,
) -> Result<Json<BarrierStatus>, Fault> {
    let [store, barrier] = &request.path()?;
    let store = LockStore::find(x.host, store)?;
    let physical = store.physical(barrier)?;
    let reading = store.embedded("barriers")?.barrier(&physical);
    let status = run(&store, "barrier", &codes::BARRIER, Box::pin(reading)).await?;
    let parties = status.parties;
    let arrived = status.arrived;
    Ok(Json(BarrierStatus { barrier_id: barrier.to_string(), parties, arrived }))
}
