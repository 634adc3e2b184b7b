//! Released routes with their first parameters.

use super::{
    parameters::{SearchQuery, StartQuery},
    search, start,
};
use outrigger_server::http::{Operation, route::Route};

/// The route [`search::ListWorkflows`], for clients that send a [`SearchQuery`].
#[derive(Debug)]
pub struct ListWorkflows;

impl Operation for ListWorkflows {
    const ROUTE: Route = search::ListWorkflows::ROUTE;
    const DESCRIPTION: &'static str = search::ListWorkflows::DESCRIPTION;
    const HEADERS: &'static [&'static str] = &[];
    const MEDIA_TYPE: &'static str = "";
    type Path<T: Default> = [T; 0];
    type Query = SearchQuery;
    type Json<'a> = <search::ListWorkflows as Operation>::Json<'a>;
    type Answer = <search::ListWorkflows as Operation>::Answer;
}

/// The route [`start::StartWorkflow`], for clients that send a [`StartQuery`].
#[derive(Debug)]
pub struct StartWorkflow;

impl Operation for StartWorkflow {
    const ROUTE: Route = start::StartWorkflow::ROUTE;
    const DESCRIPTION: &'static str = start::StartWorkflow::DESCRIPTION;
    const HEADERS: &'static [&'static str] = start::StartWorkflow::HEADERS;
    const MEDIA_TYPE: &'static str = start::StartWorkflow::MEDIA_TYPE;
    type Path<T: Default> = [T; 2];
    type Query = StartQuery;
    type Json<'a> = <start::StartWorkflow as Operation>::Json<'a>;
    type Answer = <start::StartWorkflow as Operation>::Answer;
}
