//! [`Filter`]: which instances a search, or an action on many instances, selects.

use super::cause::same_type;
use crate::record::{Instance, name_hash};
use outrigger_kernel::Wall;
use outrigger_proto::workflows::OrchestrationStatus;
use outrigger_resources::spellings::nearest;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{borrow::Cow, collections::BTreeMap};

/// The statuses by the names that clients use.
const STATUSES: [(&str, OrchestrationStatus); 9] = [
    ("pending", OrchestrationStatus::Pending),
    ("running", OrchestrationStatus::Running),
    ("suspended", OrchestrationStatus::Suspended),
    ("stalled", OrchestrationStatus::Stalled),
    ("completed", OrchestrationStatus::Completed),
    ("failed", OrchestrationStatus::Failed),
    ("terminated", OrchestrationStatus::Terminated),
    ("canceled", OrchestrationStatus::Canceled),
    ("continued_as_new", OrchestrationStatus::ContinuedAsNew),
];

/// Conditions on workflow instances. An instance matches if it meets all of them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
#[schemars(rename = "WorkflowFilter")]
#[non_exhaustive]
pub struct Filter {
    /// It has one of these statuses, such as `failed`.
    #[serde(with = "statuses", skip_serializing_if = "Vec::is_empty")]
    #[schemars(with = "Vec<String>")]
    pub status: Vec<OrchestrationStatus>,
    /// It is an instance of this workflow or saga.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// It has these tags.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub tags: BTreeMap<String, String>,
    /// It was created at this time or later.
    #[serde(with = "timestamp", skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub since: Option<Wall>,
    /// It was created before this time.
    #[serde(with = "timestamp", skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub until: Option<Wall>,
    /// It has this custom status. The quotes of a JSON string do not count.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub custom_status: Option<String>,
    /// It waits for an event, an activity or a child workflow with this name, in any case.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waiting_for: Option<String>,
    /// That wait, or any such wait, began before this time.
    #[serde(with = "timestamp", skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub waiting_since: Option<Wall>,
    /// Its error has this type. Case and package do not count.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The message of its error contains this text, in any case.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error_text: Option<String>,
    /// Its error comes from the activity, child workflow or saga step with this name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failed_step: Option<String>,
    /// Its error is from this time or later.
    #[serde(with = "timestamp", skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub failed_since: Option<Wall>,
    /// Its error is from before this time.
    #[serde(with = "timestamp", skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub failed_until: Option<Wall>,
    /// Its error has the cause with this id.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
}

impl Filter {
    /// Whether it has no condition, and so selects every instance.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Whether `instance` meets all conditions.
    #[must_use]
    pub fn matches(&self, instance: &Instance) -> bool {
        let created = Wall(instance.created_us / 1_000);
        let has_custom_status = |wanted: &str| {
            instance
                .custom_status
                .as_deref()
                .is_some_and(|status| unquoted(status) == unquoted(wanted))
        };

        (self.status.is_empty() || self.status.contains(&instance.status()))
            && self.name.as_ref().is_none_or(|name| *name == instance.name)
            && self.tags.iter().all(|(name, value)| instance.tags.get(name) == Some(value))
            && self.since.is_none_or(|since| created >= since)
            && self.until.is_none_or(|until| created < until)
            && self.custom_status.as_deref().is_none_or(has_custom_status)
            && self.matches_wait(instance)
            && self.matches_error(instance)
    }

    pub(crate) fn concerns_waits(&self) -> bool {
        self.waiting_for.is_some() || self.waiting_since.is_some()
    }

    fn matches_wait(&self, instance: &Instance) -> bool {
        if !self.concerns_waits() {
            return true;
        }
        let name = self.waiting_for.as_deref().map(name_hash);
        instance.awaited().iter().any(|wait| {
            name.is_none_or(|name| name == wait.name)
                && self.waiting_since.is_none_or(|since| Wall(wait.since_us / 1_000) <= since)
        })
    }

    /// Whether it has a condition on errors for which the index has no terms.
    pub(super) fn reads_errors(&self) -> bool {
        self.error_text.is_some() || self.failed_since.is_some() || self.failed_until.is_some()
    }

    fn matches_error(&self, instance: &Instance) -> bool {
        let conditions = [&self.error, &self.failed_step, &self.cause];
        if conditions.iter().all(|condition| condition.is_none()) && !self.reads_errors() {
            return true;
        }
        let Some(error) = instance.error() else { return false };
        let has_type =
            |wanted: &str| error.types().iter().any(|error_type| same_type(error_type, wanted));
        let has_text = |text: &str| error.message.to_lowercase().contains(&text.to_lowercase());
        let failed = Wall(error.at_us / 1_000);
        self.error.as_deref().is_none_or(has_type)
            && self.failed_since.is_none_or(|since| failed >= since)
            && self.failed_until.is_none_or(|until| failed < until)
            && self.error_text.as_deref().is_none_or(has_text)
            && self.failed_step.as_deref().is_none_or(|step| error.step == Some(step))
            && self.cause.as_deref().is_none_or(|cause| cause == error.cause.to_string())
    }
}

/// A custom status as people write it. The SDKs differ in whether they encode a string as JSON.
pub(super) fn unquoted(status: &str) -> Cow<'_, str> {
    if status.starts_with('"')
        && let Ok(text) = serde_json::from_str::<String>(status)
    {
        return Cow::Owned(text);
    }
    Cow::Borrowed(status)
}

/// A word that is no status.
#[derive(Debug, thiserror::Error)]
#[error("{word:?} is not a status ({advice})")]
pub(crate) struct UnknownStatus {
    word: String,
    advice: String,
}

/// The status that `word` names, in any case.
pub(crate) fn status_named(word: &str) -> Result<OrchestrationStatus, UnknownStatus> {
    if let Some((_, status)) = STATUSES.iter().find(|(name, _)| name.eq_ignore_ascii_case(word)) {
        return Ok(*status);
    }
    let advice = match nearest(word, STATUSES.map(|(name, _)| name)) {
        _ if word.eq_ignore_ascii_case("paused") => {
            "use stalled for instances that an error has paused, or suspended".into()
        }
        Some(meant) => format!("did you mean {meant}?"),
        None => "use pending, running, suspended, stalled, completed, failed or terminated".into(),
    };
    Err(UnknownStatus { word: format!("{word:.100}"), advice })
}

/// The inverse of [`status_named`].
pub(crate) fn name_of_status(status: OrchestrationStatus) -> &'static str {
    STATUSES.iter().find(|(_, candidate)| *candidate == status).map_or("", |(name, _)| name)
}

mod statuses {
    use super::{OrchestrationStatus, name_of_status, status_named};
    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    pub(super) fn serialize<S: Serializer>(
        statuses: &[OrchestrationStatus],
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(statuses.iter().map(|status| name_of_status(*status)))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Vec<OrchestrationStatus>, D::Error> {
        let words = Vec::<String>::deserialize(deserializer)?;
        words.iter().map(|word| status_named(word).map_err(D::Error::custom)).collect()
    }
}

mod timestamp {
    use outrigger_kernel::Wall;
    use outrigger_server::clock::{instant, rfc3339};
    use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};

    pub(super) fn serialize<S: Serializer>(
        time: &Option<Wall>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        time.map(rfc3339).serialize(serializer)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Option<Wall>, D::Error> {
        let Some(text) = Option::<String>::deserialize(deserializer)? else { return Ok(None) };
        let wrong =
            || D::Error::custom(format!("{text:?} is not a time such as 2026-01-31T12:00:00Z"));
        instant(&text).map(Some).ok_or_else(wrong)
    }
}
