//! One attempt at an action: what it is given, and how it can fail. A [`Task`] is the input of an activity, so it is stored.

use outrigger_kernel::{BoxFuture, Deadline};
use outrigger_proto::workflows::TraceContext;
use outrigger_resources::{
    json::Json,
    saga::{Action, Locks, Target},
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, time::Duration};

/// The largest task, and the largest answer to one.
pub(crate) const PAYLOAD_BYTES_MAX: usize = 1 << 20;
/// The most keys that one step marks.
const KEYS_MAX: usize = 100;

/// An action whose expressions are evaluated. It is the same for all attempts.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Task {
    /// What is to be done.
    pub work: Work,
    /// How long one attempt may take.
    pub timeout_ms: u64,
    /// The time after which no attempt goes on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until_ms: Option<u64>,
    /// For a compensation, the idempotency key of what it undoes; empty if that has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub compensates: Option<String>,
}

/// What an action does.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
#[expect(missing_docs, reason = "the fields are those of the document")]
pub enum Work {
    /// Calls an app or an endpoint.
    Call {
        app: String,
        method: String,
        path: String,
        headers: BTreeMap<String, String>,
        body: Json,
    },
    /// Publishes an event.
    Publish {
        pubsub: String,
        topic: String,
        r#type: Option<String>,
        reply_topic: Option<String>,
        data: Json,
    },
    /// Marks state keys as pending.
    Lock { store: String, app: Option<String>, keys: Vec<String> },
    /// Fails for this reason, so that the history has it.
    Invalid(String),
}

/// Why an action cannot be evaluated. The text is stored as [`Work::Invalid`].
#[derive(Debug, thiserror::Error)]
pub(crate) enum InvalidWork {
    /// An expression has no value, for this reason.
    #[error("{0}")]
    Expression(String),
    #[error(
        "the keys to lock must be one list of at most {KEYS_MAX} texts or numbers, without null or lists in it"
    )]
    Keys,
}

impl InvalidWork {
    fn expression(why: impl ToString) -> Self {
        Self::Expression(why.to_string())
    }
}

impl Work {
    pub(crate) fn of(action: &Action, scope: &Json) -> Result<Self, InvalidWork> {
        let input = |has_default| match &action.input {
            Some(input) => input.value(scope).map_err(InvalidWork::expression),
            None => Ok(if has_default { scope["input"].clone() } else { Json::NULL }),
        };
        Ok(match &action.target {
            Target::Call { app, method, path, headers } => {
                let path = path.path(scope).map_err(InvalidWork::expression)?;
                let headers = headers
                    .iter()
                    .map(|(name, template)| template.text(scope).map(|text| (name.clone(), text)));
                Self::Call {
                    app: app.clone(),
                    method: method.clone(),
                    path,
                    headers: headers.collect::<Result<_, _>>().map_err(InvalidWork::expression)?,
                    body: input(!["GET", "DELETE"].contains(&&**method))?,
                }
            }
            Target::Publish { topic, event_type, reply_topic, .. } => Self::Publish {
                pubsub: topic.pubsub.clone(),
                topic: topic.topic.clone(),
                r#type: event_type.clone(),
                reply_topic: reply_topic.clone(),
                data: input(true)?,
            },
        })
    }

    pub(crate) fn lock(locks: &Locks, scope: &Json) -> Result<Self, InvalidWork> {
        let keys = match locks.keys.value(scope).map_err(InvalidWork::expression)? {
            Json::Array(keys) => keys,
            key => vec![key],
        };
        let is_key =
            |key: &Json| !key.is_null() && !matches!(key, Json::Array(_) | Json::Object(_));
        if keys.len() > KEYS_MAX || !keys.iter().all(is_key) {
            return Err(InvalidWork::Keys);
        }
        let keys = keys.into_iter().map(Json::into_text).collect();
        Ok(Self::Lock { store: locks.store.clone(), app: locks.app.clone(), keys })
    }
}

/// An attempt at a task.
#[derive(Clone, Copy, Debug)]
pub struct Attempt<'a> {
    /// The id of the instance.
    pub instance: &'a str,
    /// The id of its run, which no other instance has had.
    pub run: &'a str,
    /// The idempotency key.
    pub key: &'a str,
    /// The task.
    pub task: &'a Task,
    /// The span of the attempt.
    pub trace: Option<&'a TraceContext>,
    /// When the attempt is dropped.
    pub deadline: Deadline,
}

/// Does the work of sagas.
pub trait Actions: Send + Sync + 'static {
    /// Makes one attempt, and returns its output.
    fn perform<'a>(&'a self, attempt: Attempt<'a>) -> BoxFuture<'a, Result<Json, Failure>>;
}

/// How an attempt has failed, and why.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure(pub FailureKind, pub String);

/// What the reason begins with when another saga has the key of a lock.
pub(crate) const PENDING_FOR: &str = "a key is pending for";
/// What the reason of a failure ends with, before a number of seconds, if its target has asked for a pause.
const ASKS_FOR: &str = "; Retry-After: ";

impl Failure {
    pub(crate) fn kind(&self) -> FailureKind {
        self.0
    }

    pub(crate) fn why(&self) -> &str {
        &self.1
    }

    pub(crate) fn asking_for(self, pause: Duration) -> Self {
        Self(self.0, format!("{}{ASKS_FOR}{}", self.1, pause.as_secs()))
    }
}

/// The pause that the target has asked for, in the reason of a failure. An hour at most.
pub(crate) fn asked_pause(why: &str) -> Duration {
    let seconds = why.rsplit_once(ASKS_FOR).and_then(|(_, seconds)| seconds.parse::<u64>().ok());
    Duration::from_secs(seconds.unwrap_or(0).min(3_600))
}

/// How an attempt has failed. Its name is the error type in the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureKind {
    /// The target is unreachable or busy, and has done nothing. The attempt does not count.
    Unavailable,
    /// An earlier attempt is still being handled, or this one has lost its process. It does not count.
    UnderWay,
    /// It was turned away before anything was done, and says nothing about earlier attempts.
    Denied,
    /// It has failed, perhaps after its effect.
    Failed,
    /// The target has decided against it.
    Refused,
    /// A refusal, unless an earlier attempt may still be under way: a service that checks keys by itself gives both the same status.
    Conflict,
    /// The outcome is unknown, and no further attempt would tell.
    Unknown,
    /// It cannot be sent.
    Invalid,
}

impl FailureKind {
    const ALL: [Self; 8] = [
        Self::Unavailable,
        Self::UnderWay,
        Self::Denied,
        Self::Failed,
        Self::Refused,
        Self::Conflict,
        Self::Unknown,
        Self::Invalid,
    ];

    pub(crate) fn name(self) -> String {
        format!("{self:?}")
    }

    pub(crate) fn named(name: &str) -> Self {
        Self::ALL.into_iter().find(|kind| kind.name() == name).unwrap_or(Self::Failed)
    }

    pub(crate) fn may_have_effect(self) -> bool {
        matches!(self, Self::UnderWay | Self::Failed | Self::Unknown)
    }

    pub(crate) fn counts(self) -> bool {
        !matches!(self, Self::Unavailable | Self::UnderWay)
    }
}
