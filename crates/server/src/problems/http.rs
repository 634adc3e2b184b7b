//! The list of problems over HTTP.

use super::operation::{self, listed, of_process, stored};
use crate::{
    errors::Fault,
    host::Host,
    http::{Exchange, Request, answer::Json},
    problem::{ListedProblem, ProblemList, Severity},
    registry::forward::gather,
    roles::diagnostics::Apps,
};
use futures_util::future::join;
use std::sync::Arc;

crate::routes! {
    /// Lists what is wrong in all apps that share the store.
    ListProblems: Read GET ALPHA1 "problems" {
        console: Metrics,
        answer: Json<ProblemList>,
        handler: list,
    }
    /// Lists the problems that only this process knows of, such as its outages.
    ListOwnProblems: Read GET ALPHA1 "problems/own" {
        console: Metrics,
        answer: Json<ProblemList>,
        handler: list_own,
    }
}

async fn list(x: &Exchange<'_>, _: Request<'_, ListProblems>) -> Result<Json<ProblemList>, Fault> {
    Ok(Json(all(x.host).await))
}

async fn list_own(
    x: &Exchange<'_>,
    _: Request<'_, ListOwnProblems>,
) -> Result<Json<ProblemList>, Fault> {
    Ok(Json(operation::listed(operation::of_process(x.host), 0)))
}

/// The problems of all apps that share the store.
async fn all(host: &Arc<Host>) -> ProblemList {
    let others = gather::<ListOwnProblems, ProblemList>(host, &());
    let (mut problems, (lists, missing)) = join(stored(host, &Apps::default()), others).await;
    problems.extend(of_process(host));
    let more = lists.iter().map(|list| list.more).sum();
    problems.extend(lists.into_iter().flat_map(|list| list.problems));

    // One that is silent is a problem already.
    for (node, why) in missing.into_iter().filter(|(node, _)| !node.is_silent()) {
        let apps = node.app_names().collect::<Vec<_>>().join(", ");
        let what = format!("process {} ({apps}) was not checked for outages", node.instance.pid);
        let problem = ListedProblem::new(Severity::Warning, "not-checked", "", what);
        problems.push(problem.cause(why).next("outrigger list").about("process", node.instance.id));
    }
    listed(problems, more)
}
