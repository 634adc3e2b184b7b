//! What the errors of a store mean: to the client as a [`Fault`], and to the store's resiliency policy as a [`Class`].

use super::StateStore;
use crate::{AnyStore, ApplyError, GetError, IllegalKey, StoreStatus, codes};
use http::StatusCode;
use outrigger_events::TopicLog;
use outrigger_keyspace::StoreFault;
use outrigger_resilience::{Class, GaveUp};
use outrigger_server::{
    errors::{Effect, Entry, Fault},
    policies::{OpenAttempts, given_up},
};
use std::{fmt::Display, sync::atomic::Ordering};
use tonic::Code;

impl StateStore<'_> {
    pub(in crate::api) fn illegal_key(&self, key: &str, error: &IllegalKey) -> Fault {
        let message = format!("input key {key:?} is illegal: {error}");
        let fault = Fault::new(&codes::STATE_ILLEGAL_KEY, message);
        let fault = fault.about("state", &self.component.name, false);
        let IllegalKey::Separator { key } = error else {
            return fault.violation(key, error.to_string());
        };
        let known = format!("input key/keyPrefix '{key}' can't contain '||'");
        fault.violation(key, known.as_str()).worded(known)
    }

    pub(in crate::api) fn read<T>(
        &self,
        result: Result<Result<(T, u64), GetError>, GaveUp>,
        entry: &'static Entry,
        what: impl Display,
    ) -> Result<T, Fault> {
        let fault = |reason: &dyn Display| {
            Fault::new(entry, format!("could not {what} state store {}: {reason}", self.name()))
        };
        let result = result.map_err(|gave_up| given_up(fault(&gave_up), &gave_up))?;
        let (found, revision) = result.map_err(|error| {
            let fault = fault(&error);
            match error {
                GetError::Key(key) => self.illegal_key("", &key),
                GetError::TooManyKeys { .. } => {
                    fault.status(StatusCode::BAD_REQUEST, Code::InvalidArgument)
                }
                GetError::AnswerTooLarge => {
                    fault.status(StatusCode::PAYLOAD_TOO_LARGE, Code::ResourceExhausted)
                }
                GetError::Store(failure) if failure.lacks_majority() => fault.of_store(&failure),
                GetError::Store(_) => fault,
                GetError::Status(status) => with_status(fault, &status),
                GetError::Refused(refusal) => Fault::new(refusal.0, fault.message()),
            }
        })?;
        self.revision.store(revision, Ordering::Relaxed);
        Ok(found)
    }

    /// The result of a query that the store has evaluated itself.
    pub(in crate::api) fn queried<T>(
        &self,
        result: Result<Result<T, GetError>, GaveUp>,
    ) -> Result<T, Fault> {
        let name = &self.component.name;
        let fault = |reason: &dyn Display| {
            let message = format!("state store {name} query failed: {reason}");
            Fault::new(&codes::STATE_QUERY_FAILED, message).about("state", name, false)
        };
        let result = result.map_err(|gave_up| given_up(fault(&gave_up), &gave_up))?;
        result.map_err(|error| match &error {
            GetError::Status(status) => with_status(fault(&error), status),
            GetError::Refused(refusal) => Fault::new(refusal.0, fault(&error).message()),
            _ => fault(&error),
        })
    }

    fn too_many_operations(&self, count: usize) -> Fault {
        let of_system = match &self.component.store {
            AnyStore::External(store) => store.operations_max(),
            AnyStore::Embedded(_) => None,
        };
        let max = of_system.unwrap_or(crate::OPERATIONS_MAX);
        let message = format!(
            "the request has {count} operations, more than the {max} that the store takes at once"
        );
        let fault = Fault::new(&codes::STATE_TOO_MANY_OPERATIONS, message)
            .about("state", &self.component.name, false)
            .with("currentOpsTransaction", count.to_string())
            .with("maxOpsPerTransaction", max.to_string());
        if of_system.is_none() {
            return fault;
        }

        fault.worded(format!(
            "the transaction contains {count} operations, which is more than what the state store supports: {max}"
        ))
    }

    pub(super) fn apply_fault(
        &self,
        error: ApplyError,
        entry: &'static Entry,
        what: &str,
    ) -> Fault {
        let fault_with_status = |reason: String, http, grpc| {
            Fault::new(entry, format!("{what}: {reason}")).status(http, grpc)
        };
        let fault = |reason: &dyn Display| Fault::new(entry, format!("{what}: {reason}"));
        match error {
            ApplyError::EtagMismatch { key } => {
                let reason = format!(
                    "possible etag mismatch for key {}: it was changed since it was read, or is not there",
                    self.logical_key(&key)
                );
                fault_with_status(reason, StatusCode::CONFLICT, Code::Aborted)
            }
            ApplyError::EtagMalformed { key, etag } => {
                let reason =
                    format!("invalid etag value {etag:?} for key {}", self.logical_key(&key));
                fault_with_status(reason, StatusCode::BAD_REQUEST, Code::InvalidArgument)
            }
            ApplyError::Fenced { .. } => {
                Fault::new(&codes::STATE_FENCED, format!("{what}: {error}"))
            }
            ApplyError::Overtaken => Fault::new(&codes::STATE_PENDING, format!("{what}: {error}")),
            ApplyError::SomeEtagMismatch => {
                fault(&error).status(StatusCode::CONFLICT, Code::Aborted)
            }
            ApplyError::MismatchInPart { .. } => fault(&error).with_effect(Effect::Unknown),
            ApplyError::SomeEtagMalformed | ApplyError::FenceElsewhere { .. } => {
                fault(&error).status(StatusCode::BAD_REQUEST, Code::InvalidArgument)
            }
            ApplyError::Key(key) => self.illegal_key("", &key),
            ApplyError::TooManyOperations { count } => self.too_many_operations(count),
            ApplyError::ValueTooLarge { .. } | ApplyError::TooLarge { .. } => {
                fault(&error).status(StatusCode::PAYLOAD_TOO_LARGE, Code::ResourceExhausted)
            }
            ApplyError::TooLate => {
                fault(&error).status(StatusCode::GATEWAY_TIMEOUT, Code::DeadlineExceeded)
            }
            ApplyError::Refused(refusal) => Fault::new(refusal.0, format!("{what}: {refusal}")),
            ApplyError::Store(ref failure) => match TopicLog::refusal_in(failure) {
                Some(why) => fault(&why).status(StatusCode::BAD_REQUEST, Code::InvalidArgument),
                None => fault(&error).of_store(failure),
            },
            ApplyError::Status(ref status) => {
                with_status(fault(&error), status).with_effect(Effect::Nothing)
            }
        }
    }
}

/// The error of one key of a bulk read, which has no field for a code.
pub(in crate::api) fn item_error(fault: &Fault) -> String {
    format!("{}: {}", fault.code(), fault.message())
}

fn with_status(fault: Fault, status: &StoreStatus) -> Fault {
    let http = StatusCode::from_u16(status.http).unwrap_or(fault.http());
    fault.status(http, i32::from(status.grpc).into())
}

/// Ends one of the `attempts` of a write.
pub(super) fn end_attempt(attempts: &OpenAttempts, result: &Result<u64, ApplyError>) {
    attempts.end(result.as_ref().err().is_none_or(ApplyError::may_have_effect));
}

pub(in crate::api) fn read_class<T>(result: &Result<T, GetError>) -> Class {
    match result {
        Ok(_) => Class::Success,
        Err(GetError::Store(StoreFault::Unavailable(_)) | GetError::Status(_)) => Class::Failure,
        Err(GetError::Store(_)) => Class::Permanent,
        Err(_) => Class::Ignored,
    }
}

pub(in crate::api) fn apply_class<T>(result: &Result<T, ApplyError>) -> Class {
    match result {
        Ok(_) => Class::Success,
        Err(ApplyError::Store(failure)) if TopicLog::refusal_in(failure).is_some() => {
            Class::Ignored
        }
        Err(ApplyError::Store(StoreFault::Unavailable(_) | StoreFault::Contended)) => {
            Class::Failure
        }
        Err(ApplyError::Status(status)) if status.may_retry => Class::Failure,
        // The outcome is unknown, or a retry would not change it.
        Err(ApplyError::Store(_) | ApplyError::Status(_)) => Class::Permanent,
        Err(_) => Class::Ignored,
    }
}
