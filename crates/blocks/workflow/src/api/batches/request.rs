//! Reads the request for a batch. Nothing in it is ignored, since a condition that is lost would select more instances.

use super::messages::BatchBody;
use crate::{
    api::{codes, operation::find, search::Filtered},
    batch::{Plan, Verb},
    index::Filter,
    names::check_id,
    workflows::Workflows,
};
use outrigger_resources::spellings::nearest;
use outrigger_server::{
    errors::Fault,
    http::{Exchange, Query, json::parse_object, query::Parameter},
    parameters,
};
use std::{ops::RangeInclusive, str::FromStr};

const IDS_MAX: usize = 10_000;
/// The largest data of an event, or result of a step.
const DATA_BYTES_MAX: usize = 256 << 10;
/// The longest name of an event, and of an operator.
const EVENT_BYTES_MAX: usize = 1_024;
const BY_BYTES_MAX: usize = 128;
/// How much of a filter is kept for people to read.
const SELECTION_CHARS_MAX: usize = 1_000;
const RATES: RangeInclusive<f64> = 0.01..=1_000_000.0;

parameters! {
    /// What a batch does, besides its filter.
    BatchQuery {
        /// The app whose instances are meant; by default the caller's own.
        app_id: Parameter = "appID",
        /// Must be `true` if there is no filter and there are no ids.
        all: Parameter<bool> = "all",
        /// For `raise`: the name of the event.
        event: Parameter = "event",
        /// For `suspend` and `resume`: with `true`, child workflows are included.
        recursive: Parameter<bool> = "recursive",
        /// For `purge`, with ids or a `status`: with `true`, an instance that has not ended is terminated first.
        force: Parameter<bool> = "force",
        /// For `retry`, with ids: the number of the step to go on from.
        from: Parameter<u32> = "from",
        /// For `retry`: with `true`, parents are left as they are.
        alone: Parameter<bool> = "alone",
        /// For `retry`: must be `true` for instances that a restore has brought back as failed.
        after_restore: Parameter<bool> = "afterRestore",
        /// Instances per second. By default the batch finds a pace that leaves room for other work.
        rate: Parameter<f64> = "rate",
        /// The `asOf` of a count. Instances that were created or have failed since are left alone.
        as_of: Parameter = "asOf",
        /// Who starts the batch. It is not verified.
        by: Parameter = "by",
    }
}

/// A valid request for a batch.
pub(super) struct BatchRequest {
    pub(super) workflows: Workflows,
    pub(super) plan: Plan,
    /// The selection, for people.
    pub(super) selection: String,
}

fn invalid(message: impl Into<String>) -> Fault {
    Fault::new(&codes::BATCH_INVALID, message.into())
}

/// The value of the parameter `name`, which has to be `expected`.
fn value<T: FromStr, S>(
    parameter: &Parameter<S>,
    name: &str,
    expected: &str,
) -> Result<Option<T>, Fault> {
    let parse = |text: &str| {
        text.parse().map_err(|_| invalid(format!("{name} is {expected}, not {text:.100?}")))
    };
    parameter.get().map(parse).transpose()
}

fn switch(parameter: &Parameter<bool>, name: &str) -> Result<bool, Fault> {
    Ok(value(parameter, name, "true or false")?.unwrap_or_default())
}

fn verb_named(name: &str) -> Result<Verb, Fault> {
    Verb::ALL.into_iter().find(|verb| verb.name() == name).ok_or_else(|| {
        let names = Verb::ALL.map(Verb::name);
        let advice = match nearest(name, names) {
            Some(meant) => format!("did you mean {meant}?"),
            None => format!("use {}", names.join(", ")),
        };
        invalid(format!("{name:.100?} is not an action: {advice}"))
    })
}

impl BatchRequest {
    pub(super) fn parse(
        x: &Exchange<'_>,
        verb: &str,
        query: &Filtered<BatchQuery>,
        content: &[u8],
    ) -> Result<Self, Fault> {
        let verb = verb_named(verb)?;
        let filter = query.filter(&*x.host.world)?;
        if let Some((name, _)) = Query(x.raw_query()).pairs().find(|(_, value)| value.is_empty()) {
            return Err(invalid(format!("{name:.100} is empty")));
        }

        let mut body: BatchBody = match content.trim_ascii() {
            [] => BatchBody::default(),
            content => parse_object(content, "a request for a batch")?,
        };
        let workflows = find(x.host, query.rest.app_id.get())?;
        let mut plan = workflows.new_plan(verb);
        let selection = match body.ids.take() {
            Some(_) if !filter.is_empty() || switch(&query.rest.all, "all")? => {
                return Err(invalid("give either ids, or a filter or all"));
            }
            Some(ids) => {
                plan.ids = checked_ids(ids)?;
                format!("{} ids", plan.ids.len())
            }
            None => {
                let is_all = switch(&query.rest.all, "all")?;
                plan.filter = serde_json::json!(filter).to_string();
                match described(&query.conditions.text()) {
                    conditions if !filter.is_empty() => conditions,
                    _ if is_all => "all".to_owned(),
                    _ => return Err(invalid("give a filter or ids; for all instances, all=true")),
                }
            }
        };
        add_action(&mut plan, &filter, &query.rest, body)?;
        add_circumstances(&mut plan, &query.rest, &x.host.app_id)?;
        Ok(Self { workflows, plan, selection })
    }
}

fn checked_ids(mut ids: Vec<String>) -> Result<Vec<String>, Fault> {
    ids.sort_unstable();
    ids.dedup();
    if !(1..=IDS_MAX).contains(&ids.len()) {
        return Err(invalid(format!("a batch has 1 to {IDS_MAX} ids, not {}", ids.len())));
    }
    ids.iter().try_for_each(|id| check_id(id)).map_err(|error| invalid(error.to_string()))?;
    Ok(ids)
}

/// The conditions of a query, decoded.
fn described(conditions: &str) -> String {
    let pairs = Query(conditions).pairs().map(|(name, value)| format!("{name}={value}"));
    format!("{:.SELECTION_CHARS_MAX$}", Vec::from_iter(pairs).join(" "))
}

/// Adds the options of the action, and refuses those of other actions.
fn add_action(
    plan: &mut Plan,
    filter: &Filter,
    query: &BatchQuery,
    body: BatchBody,
) -> Result<(), Fault> {
    let verb = plan.verb();
    plan.event = query.event.get().unwrap_or_default().to_owned();
    plan.is_recursive = switch(&query.recursive, "recursive")?;
    plan.is_forced = switch(&query.force, "force")?;
    plan.from = value(&query.from, "from", "the number of a step")?;
    plan.is_alone = switch(&query.alone, "alone")?;
    plan.is_after_restore = switch(&query.after_restore, "afterRestore")?;

    let options = [
        ("event", !plan.event.is_empty(), verb == Verb::Raise),
        ("data", body.data.is_some(), verb == Verb::Raise),
        ("recursive", plan.is_recursive, matches!(verb, Verb::Suspend | Verb::Resume)),
        ("force", plan.is_forced, verb == Verb::Purge),
        ("from", plan.from.is_some(), verb == Verb::Retry),
        ("alone", plan.is_alone, verb == Verb::Retry),
        ("afterRestore", plan.is_after_restore, verb == Verb::Retry),
        ("result", body.result.is_some(), verb == Verb::Retry),
    ];
    if let Some((name, ..)) = options.iter().find(|(_, is_given, applies)| *is_given && !applies) {
        return Err(invalid(format!("{name} does not apply to {}", verb.name())));
    }

    plan.data = body.data.or(body.result).map(|data| data.get().to_owned());
    if verb == Verb::Raise && !(1..=EVENT_BYTES_MAX).contains(&plan.event.len()) {
        return Err(invalid(format!("raise needs event, a name of up to {EVENT_BYTES_MAX} bytes")));
    }
    if plan.data.as_ref().is_some_and(|data| data.len() > DATA_BYTES_MAX) {
        return Err(invalid(format!(
            "in a batch, data or a result has at most {DATA_BYTES_MAX} bytes"
        )));
    }

    let has_ids = !plan.ids.is_empty();
    if plan.is_forced && !has_ids && filter.status.is_empty() {
        return Err(invalid(
            "force deletes unfinished instances: name them by their ids or status",
        ));
    }
    if plan.from.is_some() && !has_ids {
        return Err(invalid(
            "from needs ids: in the instances of a filter, one number can be different steps",
        ));
    }

    let names_step = filter.name.is_some() && filter.failed_step.is_some();
    if verb == Verb::Retry && plan.data.is_some() && !has_ids && !names_step {
        return Err(invalid(
            "a result is for one step of one workflow: add name and failedStep to the filter",
        ));
    }
    Ok(())
}

fn add_circumstances(plan: &mut Plan, query: &BatchQuery, app_id: &str) -> Result<(), Fault> {
    plan.rate = value(&query.rate, "rate", "a number of instances per second")?;
    if let Some(rate) = plan.rate.filter(|rate| !RATES.contains(rate)) {
        return Err(invalid(format!(
            "rate is from {} to {}, not {rate}",
            RATES.start(),
            RATES.end()
        )));
    }

    if let Some(as_of_us) = value::<u64, _>(&query.as_of, "asOf", "the asOf of a count")? {
        plan.as_of_us = plan.as_of_us.min(as_of_us);
    }
    plan.started_by = match query.by.get() {
        Some(by) if by.len() > BY_BYTES_MAX => {
            return Err(invalid(format!("by has at most {BY_BYTES_MAX} bytes")));
        }
        Some(by) => format!("{by} at app {app_id}"),
        None => format!("app {app_id}"),
    };
    Ok(())
}
