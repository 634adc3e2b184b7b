//! [`Objective`]: an SLO that has been checked, and which operations are good and bad for it.

use crate::{
    counts::{BOUNDS_US, push_without_ids},
    messages::slos::SloSpec,
    tables::{Edge, SLOS},
};
use outrigger_calls::{BoxError, ServiceUrl};
use outrigger_kernel::{StorageName, whole_micros};
use outrigger_keyspace::{Snapshot, StoreFault};
use outrigger_resources::spellings::{self, Misspelt};
use outrigger_server::{names, observation::EdgeKind};
use outrigger_work::Scan;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use serde_json::Value;
use std::iter::Sum;

/// An SLO that has been checked.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Objective {
    pub(crate) name: String,
    /// The share of operations that must be good, in percent.
    pub(crate) percent: f64,
    pub(crate) kind: EdgeKind,
    /// The app whose edges count; for calls, all apps unless one is named.
    pub(crate) app: Option<StorageName>,
    /// The callee, the workflow, or the topic with or without its broker.
    pub(crate) target: Option<String>,
    pub(crate) operation: Option<String>,
    /// The last bucket of latencies that is good.
    pub(crate) latency_bucket: Option<usize>,
    pub(crate) is_degraded_bad: bool,
    pub(crate) webhook: Option<ServiceUrl>,
}

/// Why the definition of an SLO is refused. Each message names the field.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SloError {
    #[error("the name {0:?} must have 1 to 100 letters, digits, hyphens, underscores or dots")]
    Name(String),
    #[error("spec needs exactly one of calls, events and workflow")]
    Subject,
    #[error("app must name an app")]
    NoApp,
    #[error("degraded is good or bad, not {0:?}")]
    Degraded(String),
    #[error("webhook takes no user or password: put a secret in its path or query")]
    WebhookLogin,
    #[error("webhook: {0}")]
    Webhook(BoxError),
    #[error("target is in percent: write 99.9% rather than {0}")]
    TargetAsShare(String),
    #[error("target must be above 0% and below 100%, such as 99.9%, not {0}")]
    Target(String),
    #[error("latency needs a unit: write {0}ms or {0}s")]
    LatencyWithoutUnit(String),
    #[error("latency: {0}")]
    Latency(Misspelt),
    #[error(
        "latency must be 1, 2, 3 or 5 times a power of ten milliseconds, which latencies are counted by: write {}",
        nearest.join(" or ")
    )]
    LatencyBetweenBuckets { nearest: Vec<String> },
}

impl Objective {
    pub(crate) fn new(name: &str, spec: &SloSpec) -> Result<Self, SloError> {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        if name.is_empty() || name.len() > 100 || !name.bytes().all(is_plain) {
            return Err(SloError::Name(name.to_owned()));
        }

        let (kind, app, target, operation) = match (&spec.calls, &spec.events, &spec.workflow) {
            (Some(calls), None, None) => {
                let from = calls.from.as_deref().map(app_name).transpose()?;
                (
                    EdgeKind::Call,
                    from,
                    Some(String::from(app_name(&calls.app)?)),
                    calls.operation.as_deref().map(call_name),
                )
            }
            (None, Some(events), None) => (
                EdgeKind::Delivery,
                Some(app_name(&events.app)?),
                events.topic.clone(),
                events.r#type.clone(),
            ),
            (None, None, Some(workflow)) => {
                (EdgeKind::Workflow, Some(app_name(&workflow.app)?), workflow.name.clone(), None)
            }
            _ => return Err(SloError::Subject),
        };

        let is_degraded_bad = match spec.degraded.as_deref().map(str::to_ascii_lowercase).as_deref()
        {
            None | Some("good") => false,
            Some("bad") => true,
            Some(other) => return Err(SloError::Degraded(other.to_owned())),
        };
        let has_login = |url: &str| url.split('/').nth(2).is_some_and(|host| host.contains('@'));
        if spec.webhook.as_deref().is_some_and(has_login) {
            return Err(SloError::WebhookLogin);
        }

        let webhook = spec.webhook.as_deref().map(|url| ServiceUrl::parse(url.trim())).transpose();
        Ok(Self {
            name: name.to_owned(),
            percent: percent(&spec.target)?,
            kind,
            app,
            target,
            operation,
            latency_bucket: spec.latency.as_ref().map(latency_bucket).transpose()?,
            is_degraded_bad,
            webhook: webhook.map_err(SloError::Webhook)?,
        })
    }

    /// The app that it watches.
    pub(crate) fn watched_app(&self) -> &str {
        let named =
            if self.kind == EdgeKind::Call { self.target.as_deref() } else { self.app.as_deref() };
        named.unwrap_or_default()
    }

    /// The path of the calls that it watches, if it names one.
    pub(crate) fn path(&self) -> Option<&str> {
        if self.kind != EdgeKind::Call {
            return None;
        }
        let named = self.operation.as_deref()?;
        Some(&named[named.find('/')?..])
    }

    pub(crate) fn has_target(&self, target: &str) -> bool {
        let topic = match target.split_once('/') {
            Some((_, topic)) if self.kind == EdgeKind::Delivery => Some(topic),
            _ => None,
        };
        self.target.as_deref().is_none_or(|watched| watched == target || Some(watched) == topic)
    }

    /// Whether the SLO is about this edge of `app`.
    pub(crate) fn watches(&self, app: &str, kind: EdgeKind, target: &str, operation: &str) -> bool {
        kind == self.kind
            && self.app.as_deref().is_none_or(|watched| watched == app)
            && self.has_target(target)
            && self
                .operation
                .as_deref()
                .is_none_or(|watched| is_operation(kind, watched, operation))
    }

    /// The good and bad operations of an edge of `app`; `None` if the SLO is not about it, or would get its failures without
    /// its successes.
    pub(crate) fn tally(&self, app: &StorageName, edge: &Edge) -> Option<Tally> {
        let is_watched = self.watches(app, edge.kind(), &edge.target, &edge.operation)
            && !(edge.is_partial && self.operation.is_some());
        let buckets = self.latency_bucket.map_or(usize::MAX, |last| last + 1);
        let in_time = |histogram: &[u64]| histogram.iter().take(buckets).sum::<u64>();
        is_watched.then(|| {
            let counts = &edge.counts;
            let good = in_time(&counts.ok)
                + if self.is_degraded_bad { 0 } else { in_time(&counts.degraded) };
            Tally { total: counts.total(), bad: counts.total() - good }
        })
    }
}

/// Whether a counted operation is the one that an SLO names. A path alone stands for all its methods, `{name}` for any segment,
/// `{name...}` for all that follow, and an id for all ids. A slash at the end makes no difference.
fn is_operation(kind: EdgeKind, named: &str, counted: &str) -> bool {
    if kind != EdgeKind::Call {
        // Events of the default type are counted without one.
        return named == counted || named == names::EVENT_TYPE && counted.is_empty();
    }

    let [named, counted] = [named, counted]
        .map(|whole| whole.strip_suffix('/').filter(|rest| rest.contains('/')).unwrap_or(whole));
    let has_rest = named.ends_with("...}");
    let mut counted = counted.split('/');
    let all_match = named.split('/').enumerate().all(|(at, named)| {
        let around = named.split_once('{').zip(named.rsplit_once('}'));
        let fits = |counted: &str| match around {
            Some(((head, _), (_, tail))) => counted.starts_with(head) && counted.ends_with(tail),
            None => named == counted || at == 0 && named.is_empty(),
        };
        let is_its_id = |counted: &str| {
            let mut without_id = String::new();
            push_without_ids(&mut without_id, named, true);
            without_id == counted
        };
        counted
            .next()
            .is_some_and(|counted| fits(counted) || counted.contains("{id}") && is_its_id(counted))
    });
    all_match && (has_rest || counted.next().is_none())
}

/// The storage name of an app that is given as `id`, `namespace/id` or, as in calls, `id.namespace`.
fn app_name(written: &str) -> Result<StorageName, SloError> {
    let written = written.trim();
    let (namespace, id) = match (written.split_once('/'), written.split_once('.')) {
        (None, Some((id, namespace))) => (namespace, id),
        // With a colon it is a URL.
        (Some((namespace, id)), _) if !written.contains(':') => (namespace, id),
        _ => ("", written),
    };
    if id.is_empty() {
        return Err(SloError::NoApp);
    }
    Ok(StorageName::new(namespace, id))
}

/// An operation as calls are counted: `POST /checkout`, or a path alone. `*`, `**`, `:name`, `<name>` and `[name]` become variables.
fn call_name(written: &str) -> String {
    const ESCAPED: &AsciiSet = &CONTROLS.add(b' ');
    let path = |written: &str| {
        let (path, _query) = written.split_once('?').unwrap_or((written, ""));
        let segment = |segment: &str| match (segment, segment.strip_prefix(':')) {
            ("**", _) => "/{rest...}".to_owned(),
            _ if segment.starts_with(['<', '[']) && segment.ends_with(['>', ']']) => {
                "/{any}".to_owned()
            }
            (_, Some(name)) => format!("/{{{name}}}"),
            _ => format!("/{}", utf8_percent_encode(segment, ESCAPED)).replacen('*', "{any}", 1),
        };
        path.trim().trim_start_matches('/').split('/').map(segment).collect::<String>()
    };

    match written.trim().split_once(' ').filter(|(method, _)| !method.contains('/')) {
        Some((method, rest)) => format!("{} {}", method.to_ascii_uppercase(), path(rest)),
        None => path(written),
    }
}

fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), ToOwned::to_owned)
}

fn percent(written: &Value) -> Result<f64, SloError> {
    let text = text(written);
    match spellings::percent(&text) {
        Ok(share) if share <= 1.0 && !text.contains('%') => Err(SloError::TargetAsShare(text)),
        Ok(share) if share > 0.0 && share < 100.0 => Ok(share),
        _ => Err(SloError::Target(text)),
    }
}

fn latency_bucket(written: &Value) -> Result<usize, SloError> {
    let text = text(written);
    if text.trim().parse::<f64>().is_ok() {
        return Err(SloError::LatencyWithoutUnit(text));
    }
    let latency = spellings::duration(&text).map_err(SloError::Latency)?;
    BOUNDS_US.binary_search(&whole_micros(latency)).map_err(|above| {
        let nearest = BOUNDS_US[above.saturating_sub(1)..BOUNDS_US.len().min(above + 1)].iter();
        let nearest: Vec<_> =
            nearest.map(|us| format!("{:?}", std::time::Duration::from_micros(*us))).collect();
        SloError::LatencyBetweenBuckets { nearest }
    })
}

/// Operations, and the bad ones among them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tally {
    pub(crate) total: u64,
    pub(crate) bad: u64,
}

impl Sum for Tally {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), |a, b| Self { total: a.total + b.total, bad: a.bad + b.bad })
    }
}

impl Tally {
    /// How many times faster than `percent` allows the budget is spent; `None` without operations.
    pub(crate) fn burn_rate(self, percent: f64) -> Option<f64> {
        let rate = || self.bad as f64 / self.total as f64 / (1.0 - percent / 100.0);
        // Rounded, so that a rate that is exactly a limit does not exceed it by the error of the division.
        (self.total > 0).then(|| (rate() * 1e6).round() / 1e6)
    }
}

/// The stored SLOs. One that this release cannot read is left out.
pub(crate) async fn objectives(snapshot: &dyn Snapshot) -> Result<Vec<Objective>, StoreFault> {
    let rows = Scan::new(snapshot, &SLOS, SLOS.range(&())).rows().await?;
    let read =
        |name: &str, json: &str| Objective::new(name, &serde_json::from_str(json).ok()?).ok();
    Ok(rows.iter().filter_map(|row| read(&row.key.0, &row.value.spec)).collect())
}
