//! SLOs over HTTP.

pub use crate::messages::slos::{
    Alert, BurnRate, SloFailure, SloList, SloSpec, SloStatus, WatchedCalls, WatchedEvents,
    WatchedWorkflow,
};

use super::{codes, with_store};
use crate::{
    insight::Insight,
    objective::{Objective, objectives},
    slo::{alerts, known_apps::KnownApps, status::SLOS_MAX},
};
use outrigger_kernel::BoxFuture;
use outrigger_keyspace::Level;
use outrigger_server::{
    errors::Fault,
    http::{
        Exchange, Request,
        answer::{Empty, Json},
    },
    placement::Placement,
    routes,
};
use std::sync::Arc;

/// The most bytes of an SLO's definition.
const SPEC_BYTES_MAX: usize = 8 * 1024;

routes! {
    /// Lists the SLOs of the store, with their budgets and alerts.
    ListSlos: Read GET ALPHA1 "slos" {
        console: Metrics,
        answer: Json<SloList>,
        handler: list,
    }
    /// Returns one SLO.
    GetSlo: Read GET ALPHA1 "slos/{name}" {
        console: Metrics,
        answer: Json<SloStatus>,
        handler: get,
    }
    /// Adds or replaces an SLO. The body is the `spec` of its resource.
    SetSlo: Admin PUT ALPHA1 "slos/{name}" {
        json: SloSpec,
        answer: Empty,
        handler: set,
    }
    /// Removes an SLO.
    DeleteSlo: Admin DELETE ALPHA1 "slos/{name}" {
        answer: Empty,
        handler: delete,
    }
}

async fn statuses(x: &Exchange<'_>) -> Result<impl Iterator<Item = SloStatus>, Fault> {
    let evaluated = with_store(x, Insight::of(x.host)?.slos.evaluate(Some(x.host))).await?;
    Ok(evaluated.into_iter().map(|slo| slo.status))
}

/// The SLO called `name`, if a request names one.
pub(super) async fn named(
    x: &Exchange<'_>,
    name: Option<&str>,
) -> Result<Option<Objective>, Fault> {
    let Some(name) = name else { return Ok(None) };
    let space = &Insight::of(x.host)?.recorder.space;
    let reading = async { objectives(&*space.snapshot(Level::Linearizable).await?).await };
    let objective =
        with_store(x, reading).await?.into_iter().find(|objective| objective.name == name);
    objective.map(Some).ok_or_else(|| not_found(name))
}

fn not_found(name: &str) -> Fault {
    Fault::new(&codes::SLO_NOT_FOUND, format!("there is no SLO called {name:?}"))
}

async fn list(x: &Exchange<'_>, _: Request<'_, ListSlos>) -> Result<Json<SloList>, Fault> {
    Ok(Json(SloList { slos: statuses(x).await?.collect() }))
}

async fn get(x: &Exchange<'_>, request: Request<'_, GetSlo>) -> Result<Json<SloStatus>, Fault> {
    let [name] = request.path()?;
    statuses(x).await?.find(|status| status.name == name).map(Json).ok_or_else(|| not_found(&name))
}

async fn set(x: &Exchange<'_>, request: Request<'_, SetSlo>) -> Result<Empty, Fault> {
    let [name] = request.path()?;
    let mut spec =
        outrigger_server::http::json::parse(request.bytes_at_most(SPEC_BYTES_MAX).await?)?;
    Objective::new(&name, &spec).map_err(|why| Fault::new(&codes::SLO_INVALID, why.to_string()))?;
    let slos = &Insight::of(x.host)?.slos;
    // Namespaces that are not isolated share their SLOs, so there a plain id names an app of the default namespace.
    let is_isolated = Placement::of(x.host).borrow().is_isolated();
    if is_isolated {
        with_store(x, slos.evaluate(None)).await?;
        KnownApps::gather(x.host, slos).await.qualify(&mut spec, &x.host.namespace);
    }

    let has_room = with_store(x, slos.put(&name, &spec, x.deadline)).await?;
    if !has_room {
        return Err(Fault::new(
            &codes::SLO_TOO_MANY,
            format!("a store has at most {SLOS_MAX} SLOs"),
        ));
    }
    Ok(Empty)
}

async fn delete(x: &Exchange<'_>, request: Request<'_, DeleteSlo>) -> Result<Empty, Fault> {
    let [name] = request.path()?;
    let slos = &Insight::of(x.host)?.slos;
    let last = with_store(x, slos.evaluate(None))
        .await?
        .into_iter()
        .find(|slo| slo.objective.name == name);
    let existed = with_store(x, slos.delete(&name, x.deadline)).await?;
    if !existed {
        return Err(not_found(&name));
    }

    if let Some(last) = last {
        let post: alerts::Post<'_> =
            &|url, json| Box::pin(alerts::post(Arc::clone(x.host), url, json));
        alerts::resolve_deleted(last, slos.space.now(), post).await;
    }
    Ok(Empty)
}

/// Why the SLO `name` pages, if it does.
pub fn page_of<'a>(
    host: &'a Arc<outrigger_server::Host>,
    name: &'a str,
) -> BoxFuture<'a, Result<Option<String>, Fault>> {
    Box::pin(async move {
        let status = status_of(host, name).await?;
        Ok(status.alert.filter(|alert| alert.severity == "page").map(|alert| alert.reason))
    })
}

/// Which app of the SLO `name` does not exist, if any, as a sentence with the nearest match.
pub fn unknown_app_of<'a>(
    host: &'a Arc<outrigger_server::Host>,
    name: &'a str,
) -> BoxFuture<'a, Result<Option<String>, Fault>> {
    Box::pin(async move {
        let status = status_of(host, name).await?;
        let slos = &Insight::of(host)?.slos;
        let known_apps = KnownApps::gather(host, slos).await;
        Ok(known_apps
            .problem(&status)
            .map(|problem| format!("{}: {}", problem.what, problem.cause)))
    })
}

async fn status_of(host: &Arc<outrigger_server::Host>, name: &str) -> Result<SloStatus, Fault> {
    let evaluated = Insight::of(host)?.slos.evaluate(Some(host)).await;
    let evaluated =
        evaluated.map_err(|fault| Fault::new(&codes::INSIGHT_STORE, fault.to_string()))?;
    evaluated
        .into_iter()
        .map(|slo| slo.status)
        .find(|status| status.name == name)
        .ok_or_else(|| not_found(name))
}
