//! The requests and responses of locks and barriers over HTTP.

use outrigger_coordination::{Mode, PERMITS_MAX, WAIT_MAX};
use outrigger_server::{
    errors::{Fault, malformed},
    http::json::parse_object,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// A request for a lock or a barrier. Each route reads only its own fields.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct LockBody {
    /// What is locked.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resource_id: Option<String>,
    /// Who holds the lock.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lock_owner: Option<String>,
    /// How long the lock is held unless it is renewed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expiry_in_seconds: Option<f64>,
    /// The session that the lock is held under, in place of `expiryInSeconds`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub session: Option<String>,
    /// How long to wait in the queue, or at the barrier.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wait_in_seconds: Option<f64>,
    /// `exclusive`, which is the default, or `shared`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mode: Option<String>,
    /// Makes the lock a semaphore with this many permits, in place of a mode.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub permits: Option<u32>,
    /// Whether the owner may acquire a lock that it already holds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reentrant: Option<bool>,
    /// Selects one of the owner's grants, to renew or release it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fencing_token: Option<u64>,
    /// The barrier.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub barrier_id: Option<String>,
    /// The party that arrives at the barrier.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub party: Option<String>,
    /// How many parties the barrier waits for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub parties: Option<u32>,
}

impl LockBody {
    pub(super) fn parse(body: &[u8]) -> Result<Self, Fault> {
        parse_object(body, "a valid lock request")
    }

    pub(super) fn names(&self) -> Result<(&str, &str), Fault> {
        Ok((required(&self.resource_id, "resourceId")?, required(&self.lock_owner, "lockOwner")?))
    }

    /// The TTL of the lock, or the session that replaces it.
    pub(super) fn lease(&self) -> Result<(Duration, Option<String>), Fault> {
        match (&self.session, self.expiry_in_seconds) {
            (None, _) => Ok((self.ttl()?, None)),
            (Some(_), None) => {
                Ok((Duration::ZERO, Some(required(&self.session, "session")?.to_owned())))
            }
            (Some(_), Some(_)) => {
                Err(malformed("a lock has expiryInSeconds or a session, not both"))
            }
        }
    }

    pub(super) fn ttl(&self) -> Result<Duration, Fault> {
        let seconds = self.expiry_in_seconds.filter(|seconds| *seconds > 0.0);
        let ttl = seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
        ttl.ok_or_else(|| malformed("expiryInSeconds is missing, or not a number above 0"))
    }

    pub(super) fn wait(&self) -> Result<Option<Duration>, Fault> {
        let Some(seconds) = self.wait_in_seconds else { return Ok(None) };
        let wait = Duration::try_from_secs_f64(seconds);
        let wait = wait.ok().filter(|wait| *wait <= WAIT_MAX);
        let wait = wait.ok_or_else(|| {
            malformed(&format!("waitInSeconds is a number from 0 to {}", WAIT_MAX.as_secs()))
        })?;
        Ok((!wait.is_zero()).then_some(wait))
    }

    pub(super) fn mode(&self) -> Result<Mode, Fault> {
        match (self.mode.as_deref(), self.permits) {
            (None | Some("" | "exclusive"), None) => Ok(Mode::Exclusive),
            (Some("shared"), None) => Ok(Mode::Shared),
            (None | Some(""), Some(of)) if (1..=PERMITS_MAX).contains(&of) => {
                Ok(Mode::Permit { of })
            }
            (None | Some(""), Some(_)) => {
                Err(malformed(&format!("permits is a number from 1 to {PERMITS_MAX}")))
            }
            (Some(_), Some(_)) => Err(malformed("a lock has a mode or permits, not both")),
            (Some(other), None) => {
                Err(malformed(&format!("mode is exclusive or shared, not {other:?}")))
            }
        }
    }
}

pub(super) fn required<'a>(text: &'a Option<String>, field: &str) -> Result<&'a str, Fault> {
    let text = text.as_deref().filter(|text| !text.is_empty());
    text.ok_or_else(|| malformed(&format!("{field} is missing or empty")))
}

/// The result of acquiring or renewing a lock.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct LockResponse {
    /// Whether the owner holds the lock.
    pub success: bool,
    /// A number that grows with every grant. Not all stores have one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fencing_token: Option<u64>,
    /// When the lock expires unless it is renewed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<String>,
    /// How many times the owner has acquired it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub depth: Option<u32>,
}

/// The result of releasing a lock.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct UnlockResponse {
    /// It is 0 if the lock was released, 1 if nobody holds it, and 2 if others do.
    pub status: u8,
    /// How many times the owner still holds a reentrant lock.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub depth: Option<u32>,
}

/// Who holds a lock, and who waits for it.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct LockStatus {
    /// What is locked.
    pub resource_id: String,
    /// The holders, by fencing token.
    pub holders: Vec<LockHolder>,
    /// The first 1,000 owners in the queue, in order.
    pub waiting: Vec<String>,
}

/// The locks that are held or waited for.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct LockList {
    /// The first 100, by name.
    pub locks: Vec<LockStatus>,
    /// Whether there may be more.
    pub more: bool,
}

/// A holder of a lock.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct LockHolder {
    /// Its name.
    pub lock_owner: String,
    /// `exclusive`, `shared` or `permit`.
    pub mode: String,
    /// How many permits the semaphore has.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub permits: Option<u32>,
    /// The fencing token of its grant.
    pub fencing_token: u64,
    /// How many times it has acquired the lock.
    pub depth: u32,
    /// When the lock was granted.
    pub since: String,
    /// When the lock expires unless it is renewed.
    pub expires_at: String,
}

/// The result of taking a lock from its holders.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ForcedUnlock {
    /// How many holders have lost it.
    pub released: usize,
}
