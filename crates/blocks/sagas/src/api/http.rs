//! Sagas over HTTP. Their instances are read, signalled, suspended and purged with the routes of workflows.

use super::{codes, duties::Duties};
use crate::{
    engine::{EXTENSION, Order, Refusal},
    facts::parsed,
};
use outrigger_kernel::{Deadline, within};
use outrigger_resources::json::{self, without_bom};
use outrigger_server::{
    errors::{Fault, malformed},
    http::{
        Exchange, Operation, Request,
        answer::Json,
        json::{parse, why_unread},
        query::Parameter,
    },
    idempotency::RequestKey,
    parameters, routes,
};
use outrigger_workflow::{Found, Start, Until, api};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{borrow::Cow, time::Duration};

/// The longest wait for the end of an instance, in seconds.
const WAIT_MAX: f64 = 3_600.0;

routes! {
    /// Lists the sagas that the app can start.
    ListSagas: Read GET ALPHA1 "sagas" {
        console: Read,
        answer: Json<SagaList>,
        handler: list,
    }
    /// Starts an instance of a saga. The body is its input. The status is 202 whatever becomes of it.
    StartSaga: App POST ALPHA1 "sagas/{name}/start" {
        headers: ["Idempotency-Key"],
        query: SagaQuery,
        content: "application/json",
        answer: Json<SagaInstance, 202>,
        handler: start,
    }
    /// Tries again, at once, a compensation or a step after the pivot that has failed.
    RetrySaga: App POST ALPHA1 "sagas/{id}/retry" {
        console: Write,
        answer: Json<SagaOrder, 202>,
        handler: |x, request| order(x, request, Order::Retry),
    }
    /// Takes a compensation or a step after the pivot that has failed as done.
    SkipSaga: App POST ALPHA1 "sagas/{id}/skip" {
        console: Write,
        answer: Json<SagaOrder, 202>,
        handler: |x, request| order(x, request, Order::Skip),
    }
    /// Takes a pivot that waits for an operator as not done, and compensates the steps before it.
    FailSaga: App POST ALPHA1 "sagas/{id}/fail" {
        console: Write,
        answer: Json<SagaOrder, 202>,
        handler: |x, request| order(x, request, Order::Fail),
    }
    /// Stops an instance that has not passed its pivot, and compensates its steps. A pivot that is under way decides first.
    CancelSaga: App POST ALPHA1 "sagas/{id}/cancel" {
        console: Write,
        answer: Json<SagaOrder, 202>,
        handler: |x, request| order(x, request, Order::Cancel),
    }
}

parameters! {
    /// How an instance of a saga is started.
    SagaQuery {
        /// The id of the instance, which no other may have; by default a new one.
        id: Parameter = "instanceID",
        /// How long the response waits for the end of the instance.
        wait: Parameter<f64> = "waitInSeconds",
    }
}

/// The sagas of an app.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct SagaList {
    /// By name.
    pub sagas: Vec<ListedSaga>,
}

/// A saga that can be started.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct ListedSaga {
    /// Its name.
    pub name: String,
    /// A hash of its steps. An instance keeps the version that it has started with.
    pub version: String,
}

/// An instance of a saga.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SagaInstance {
    /// Its id.
    #[serde(rename = "instanceID")]
    pub id: String,
    /// `RUNNING`, unless the request has waited for its end: then `COMPLETED`, `TERMINATED`, or `FAILED` once it is compensated.
    pub runtime_status: String,
    /// Its output, if it has completed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output: Option<json::Json>,
    /// Why it has failed, and what was compensated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// An order that a saga has been given.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct SagaOrder {
    /// The step or compensation that it is about; empty for the whole saga.
    pub step: String,
}

async fn list(x: &Exchange<'_>, _: Request<'_, ListSagas>) -> Result<Json<SagaList>, Fault> {
    let versions =
        Duties::of(x.host).map(|duties| duties.versions.borrow().clone()).unwrap_or_default();
    Ok(Json(SagaList {
        sagas: versions.into_iter().map(|(name, version)| ListedSaga { name, version }).collect(),
    }))
}

async fn start(
    x: &Exchange<'_>,
    request: Request<'_, StartSaga>,
) -> Result<Json<SagaInstance, 202>, Fault> {
    let [name] = request.path()?;
    let query = request.query();
    let workflows = api::find(x.host, None)?;
    let seconds =
        |text: &str| text.parse().ok().filter(|seconds| (0.0..=WAIT_MAX).contains(seconds));
    let wait = query.wait.get().map(|text| {
        seconds(text).ok_or_else(|| malformed("waitInSeconds must be a number from 0 to 3600"))
    });
    let wait = wait.transpose()?.map(Duration::from_secs_f64);
    let content = without_bom(request.bytes().await?);
    let input = std::str::from_utf8(content)
        .map_err(|error| malformed(&why_unread(content, &error)))?
        .trim();
    if !input.is_empty() {
        parse::<json::Json>(content)?;
    }

    if !Duties::of(x.host).is_some_and(|duties| duties.versions.borrow().contains_key(&*name)) {
        return Err(Fault::new(
            &codes::SAGA_NOT_FOUND,
            format!("the app {} has no saga {name}", x.host.app_id),
        ));
    }

    let id = query.id.get().unwrap_or_default().to_owned();
    let input = (!input.is_empty()).then(|| input.to_owned());
    let start = Start { id, name: name.into_owned(), input, ..Start::default() };
    let id = api::start_once((x.host, x.trace), &workflows, RequestKey::of_http(x)?, start).await?;
    let mut answer =
        SagaInstance { id, runtime_status: "RUNNING".to_owned(), output: None, error: None };
    let Some(deadline) = wait.map(|wait| Deadline::after(&*x.host.world, wait)) else {
        return Ok(Json(answer));
    };
    let ended = within(
        &*x.host.world,
        deadline,
        workflows.extension(EXTENSION).get(&answer.id, Until::Ended, false),
    )
    .await;

    if let Ok(Ok(Some(Found { instance, .. }))) = ended {
        api::status(&instance).clone_into(&mut answer.runtime_status);
        answer.output = api::output_of(&instance)?.map(|output| parsed(Some(&output)));
        answer.error = instance.failure.map(|failure| failure.error_message);
    }
    Ok(Json(answer))
}

async fn order<'a, O>(
    x: &Exchange<'_>,
    request: Request<'a, O>,
    order: Order,
) -> Result<Json<SagaOrder, 202>, Fault>
where
    O: Operation<Path<Cow<'a, str>> = [Cow<'a, str>; 1]>,
{
    let [id] = &request.path()?;
    let duties =
        Duties::of(x.host).ok_or_else(|| Fault::new(&codes::SAGA, "the runtime has no store"))?;
    match duties.sagas.order(id, order).await {
        Ok(step) => Ok(Json(SagaOrder { step })),
        Err(Refusal::State(why)) => Err(Fault::new(
            &codes::SAGA_STATE,
            format!("the saga {id} does not take this order: {why}"),
        )),
        Err(Refusal::Workflow(error)) => Err(api::fault(&codes::SAGA, &error)),
    }
}
