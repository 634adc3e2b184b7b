//! The list of problems over HTTP.

use super::{ProblemList, operation};
use crate::{
    errors::Fault,
    http::{Exchange, Request, answer::Json},
};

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
    Ok(Json(operation::all(x.host).await))
}

async fn list_own(
    x: &Exchange<'_>,
    _: Request<'_, ListOwnProblems>,
) -> Result<Json<ProblemList>, Fault> {
    Ok(Json(operation::listed(operation::of_process(x.host), 0)))
}
