//! A [`Filter`] as the query of a request, for every route that takes one.

use crate::{
    api::{codes, parameters::Tags},
    index::{CauseId, Filter, name_of_status, status_named},
};
use outrigger_kernel::{Wall, World};
use outrigger_resources::spellings::nearest;
use outrigger_server::{
    clock::{instant, past, rfc3339},
    errors::Fault,
    http::{
        Query,
        openapi::Document,
        query::{Parameter, Parameters},
    },
    parameters,
};
use serde_json::Value;
use std::collections::BTreeSet;

/// The most tags in a filter.
const TAGS_MAX: usize = 32;
/// What an unknown parameter may have been meant to be.
const NAMES: [&str; 18] = [
    "tag.NAME",
    "status",
    "name",
    "since",
    "until",
    "customStatus",
    "waitingFor",
    "waitingSince",
    "error",
    "errorText",
    "failedStep",
    "failedSince",
    "failedUntil",
    "cause",
    "appID",
    "order",
    "limit",
    "after",
];

parameters! {
    /// Which instances are meant.
    FilterQuery {
        /// Only instances with this tag. Each tag is a parameter with its own `NAME`.
        tags: Tags = "tag.NAME",
        /// Only instances in this state, such as `RUNNING`, or in one of several, such as `failed,stalled`.
        status: Parameter = "status",
        /// Only instances of this workflow.
        name: Parameter = "name",
        /// Only instances created since this time: a timestamp, a date for its beginning in UTC, or how long ago, such as `2h`.
        since: Parameter = "since",
        /// Only instances created before this time.
        until: Parameter = "until",
        /// Only instances with this custom status.
        custom_status: Parameter = "customStatus",
        /// Only instances that wait for an event, an activity or a child workflow with this name.
        waiting_for: Parameter = "waitingFor",
        /// Only instances whose wait began at this time or earlier.
        waiting_since: Parameter = "waitingSince",
        /// Only instances with an error of this type.
        error: Parameter = "error",
        /// Only instances whose error message contains this text.
        error_text: Parameter = "errorText",
        /// Only instances whose error comes from the step with this name.
        failed_step: Parameter = "failedStep",
        /// Only instances with an error from this time or later.
        failed_since: Parameter = "failedSince",
        /// Only instances with an error from before this time.
        failed_until: Parameter = "failedUntil",
        /// Only instances whose error has the cause with this id.
        cause: Parameter = "cause",
    }
}

parameters! {
    /// Which page of a list to return.
    PageQuery {
        /// The app whose instances are meant; by default the caller's own.
        app_id: Parameter = "appID",
        /// `id`, which is the default, `oldest` or `newest`.
        order: Parameter = "order",
        /// The most instances on a page; by default 100.
        limit: Parameter<usize> = "limit",
        /// The `next` of the previous page.
        after: Parameter = "after",
    }
}

fn invalid(message: impl Into<String>) -> Fault {
    Fault::new(&codes::WORKFLOW_FILTER, message.into())
}

/// A date means the beginning of its day at either end of a period, so that "older than" a day never includes that day.
fn time_of(world: &dyn World, text: &str) -> Result<Wall, Fault> {
    instant(&format!("{}T00:00:00Z", text.trim())).map_or_else(|| past(world, text), Ok)
}

impl FilterQuery {
    /// The filter, with times counted back from now.
    ///
    /// # Errors
    /// If a value is not valid.
    pub fn parse(&self, world: &dyn World) -> Result<Filter, Fault> {
        let text = |given: &Parameter| given.get().map(str::to_owned);
        let time = |given: &Parameter| given.get().map(|text| time_of(world, text)).transpose();
        let mut status = Vec::new();
        for word in self.status.get().into_iter().flat_map(|list| list.split(',')) {
            status.push(status_named(word.trim()).map_err(|error| invalid(error.to_string()))?);
        }

        status.sort_unstable();
        status.dedup();
        if let Some(cause) = self.cause.get().filter(|cause| CauseId::parse(cause).is_none()) {
            return Err(invalid(format!(
                "{cause:?} is not the id of a cause, as `outrigger workflow failures` prints it"
            )));
        }
        if self.error_text.get() == Some("") {
            return Err(invalid("errorText is empty, and would select every error"));
        }
        if self.tags.0.len() > TAGS_MAX {
            return Err(invalid(format!("a filter has at most {TAGS_MAX} tags")));
        }

        Ok(Filter {
            status,
            name: text(&self.name),
            tags: self.tags.0.clone(),
            since: time(&self.since)?,
            until: time(&self.until)?,
            custom_status: text(&self.custom_status),
            waiting_for: text(&self.waiting_for),
            waiting_since: time(&self.waiting_since)?,
            error: text(&self.error),
            error_text: text(&self.error_text),
            failed_step: text(&self.failed_step),
            failed_since: time(&self.failed_since)?,
            failed_until: time(&self.failed_until)?,
            cause: text(&self.cause),
        })
    }

    /// As the query of a URL, without the `?`.
    #[must_use]
    pub fn text(&self) -> String {
        written(self)
    }
}

impl From<&Filter> for FilterQuery {
    fn from(filter: &Filter) -> Self {
        let statuses =
            Vec::from_iter(filter.status.iter().map(|status| name_of_status(*status))).join(",");
        Self {
            tags: Tags(filter.tags.clone()),
            status: Some(statuses).filter(|statuses| !statuses.is_empty()).into(),
            name: filter.name.clone().into(),
            since: filter.since.map(rfc3339).into(),
            until: filter.until.map(rfc3339).into(),
            custom_status: filter.custom_status.clone().into(),
            waiting_for: filter.waiting_for.clone().into(),
            waiting_since: filter.waiting_since.map(rfc3339).into(),
            error: filter.error.clone().into(),
            error_text: filter.error_text.clone().into(),
            failed_step: filter.failed_step.clone().into(),
            failed_since: filter.failed_since.map(rfc3339).into(),
            failed_until: filter.failed_until.map(rfc3339).into(),
            cause: filter.cause.clone().into(),
        }
    }
}

fn written(parameters: &impl Parameters) -> String {
    let mut uri = String::new();
    parameters.write(&mut uri);
    uri.trim_start_matches('?').to_owned()
}

/// The query of a route that takes a filter and the parameters `Q`. It knows which other parameters a request has: a filter that
/// loses a misspelt condition would select too much.
#[derive(Clone, Debug, Default)]
pub struct Filtered<Q> {
    /// The conditions.
    pub conditions: FilterQuery,
    /// The route's other parameters.
    pub rest: Q,
    strays: Vec<Stray>,
}

/// A parameter that has no effect.
#[derive(Clone, Debug, thiserror::Error)]
enum Stray {
    #[error("{0:?} is not a parameter (did you mean {1}?)")]
    Misspelt(String, &'static str),
    #[error("{0:?} is not a parameter of this request")]
    Unknown(String),
    #[error("{0:?} is given twice, with different values")]
    Repeated(String),
    #[error("a parameter is not UTF-8")]
    Unreadable,
}

impl Stray {
    fn named(name: &str) -> Self {
        let name = format!("{name:.100}");
        let stem = name.split('.').next().unwrap_or_default();
        let meant = nearest(&name, NAMES).or(nearest(stem, ["tag"]).and(Some("tag.NAME")));
        match meant {
            Some(meant) if meant != name => Self::Misspelt(name, meant),
            _ => Self::Unknown(name),
        }
    }
}

impl<Q> Filtered<Q> {
    /// The query that a client sends.
    pub fn new(conditions: FilterQuery, rest: Q) -> Self {
        Self { conditions, rest, strays: Vec::new() }
    }

    /// The filter, with times counted back from now.
    ///
    /// # Errors
    /// If a value is not valid, or the request has a parameter that the route does not know.
    pub fn filter(&self, world: &dyn World) -> Result<Filter, Fault> {
        match self.strays.first() {
            Some(stray) => Err(invalid(stray.to_string())),
            None => self.conditions.parse(world),
        }
    }

    /// The same for a route that has always ignored unknown parameters, such as those against caches. It refuses only the misspelt
    /// ones, and returns a warning for each of the others.
    pub(super) fn lenient_filter(&self, world: &dyn World) -> Result<(Filter, Vec<String>), Fault> {
        if let Some(stray) = self.strays.iter().find(|stray| matches!(stray, Stray::Misspelt(..))) {
            return Err(invalid(stray.to_string()));
        }
        let warnings = self.strays.iter().map(|stray| format!("{stray}, and was ignored"));
        Ok((self.conditions.parse(world)?, warnings.collect()))
    }
}

impl<Q: Parameters> Parameters for Filtered<Q> {
    fn read(query: Query<'_>) -> Self {
        /// How many parameters without effect are told.
        const STRAYS_MAX: usize = 10;
        let mut read = Self::new(FilterQuery::read(query), Q::read(query));

        // What has been understood is what can be written again.
        let understood = written(&read);
        let understood = BTreeSet::from_iter(Query(&understood).pairs());
        for (name, _) in query.pairs().filter(|pair| !understood.contains(pair)).take(STRAYS_MAX) {
            let is_known = understood.iter().any(|(known, _)| *known == name);
            read.strays.push(if is_known {
                Stray::Repeated(name.into())
            } else {
                Stray::named(&name)
            });
        }

        if query.pairs().count() < query.0.split('&').filter(|pair| !pair.is_empty()).count() {
            read.strays.push(Stray::Unreadable);
        }
        read
    }

    fn write(&self, uri: &mut String) {
        self.rest.write(uri);
        self.conditions.write(uri);
    }

    fn document(document: &mut Document) -> Vec<Value> {
        [Q::document(document), FilterQuery::document(document)].concat()
    }
}
