//! Released names that speak of one [`Extension`], or of the first parameters of a route.

use crate::{
    Extension, Instance, WorkflowError, Workflows,
    api::{
        parameters::{SearchQuery, StartQuery},
        search, start,
    },
};
use outrigger_keyspace::{Space, StoreFault};
use outrigger_server::{
    http::{Operation, route::Route},
    recovery::Unfinished,
};
use std::collections::BTreeMap;
use tokio_util::sync::CancellationToken;

const SAGAS: Extension = Extension::new("sagas", "saga", WorkflowError::NotForSagas);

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

impl Workflows {
    /// The engine of the app's sagas.
    #[deprecated(note = "use `extension` with `outrigger_sagas::EXTENSION`")]
    #[must_use]
    pub fn sagas(&self) -> &Self {
        self.extension(SAGAS)
    }

    /// Says that the app may have instances of sagas.
    #[deprecated(note = "use `expect_instances` of the extension's engine")]
    pub fn expect_sagas(&self) {
        self.extension(SAGAS).expect_instances();
    }

    /// Has [`Workflows::start`] take these names for sagas.
    #[deprecated(note = "use `define` of the extension's engine")]
    pub fn set_sagas(&self, versions: BTreeMap<String, String>, stored: CancellationToken) {
        self.extension(SAGAS).define(versions, stored);
    }

    /// The sagas that have a custom status and have not ended.
    ///
    /// # Errors
    /// When the store cannot be read.
    #[deprecated(note = "use `noted`")]
    pub async fn noted_sagas(
        &self,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Result<Vec<(String, String, Instance)>, StoreFault> {
        self.noted(SAGAS, is_wanted).await
    }
}

/// The stopped sagas, or else the stopped workflows in code.
///
/// # Errors
/// When the store cannot be read.
#[deprecated(note = "use `unfinished_of`")]
pub async fn unfinished(
    space: &Space,
    of_sagas: bool,
    max: usize,
) -> Result<Vec<Unfinished>, StoreFault> {
    crate::restored::unfinished_of(space, of_sagas.then_some(SAGAS), max).await
}
