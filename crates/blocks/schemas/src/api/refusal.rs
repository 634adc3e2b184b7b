//! The registry's errors, in the form that Confluent's clients expect.

use super::codes;
use crate::SchemaError;
use http::StatusCode;
use outrigger_server::{
    errors::Fault,
    http::{
        Reply,
        answer::{Answer, Json},
        json::json_as,
        openapi::Responses,
    },
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The `error_code` for a subject without versions.
pub(crate) const NO_SUBJECT: u32 = 40401;

/// `T` as JSON, or the registry's refusal.
pub type OrRefusal<T> = Result<Json<T>, SchemaRefusal>;

/// An error of the schema registry.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct SchemaRefusal {
    /// The code that Confluent's registry has for it, such as 40401 for an unknown subject.
    pub error_code: u32,
    /// What is wrong.
    #[serde(default)]
    pub message: String,
    #[serde(skip)]
    status: StatusCode,
}

impl Answer for SchemaRefusal {
    fn into_reply(self) -> Result<Reply, Fault> {
        json_as(self.status, &self)
    }

    fn document(responses: &mut Responses<'_>) {
        for status in [404, 409, 422] {
            responses.json::<Self>(status);
        }
    }
}

/// The response for the outcome of an operation of the registry. Only a failure of the store is a [`Fault`].
pub fn answer<T>(outcome: Result<T, SchemaError>) -> Result<OrRefusal<T>, Fault> {
    let error = match outcome {
        Ok(answer) => return Ok(Ok(Json(answer))),
        Err(SchemaError::Store(fault)) => {
            let message = fault.to_string();
            return Err(Fault::new(&codes::SCHEMA_STORE, message).of_store(&fault));
        }
        Err(error) => error,
    };

    let (status, code) = match &error {
        SchemaError::Incompatible { .. } => (StatusCode::CONFLICT, 409),
        SchemaError::NoSubject(_) => (StatusCode::NOT_FOUND, NO_SUBJECT),
        SchemaError::NoVersion => (StatusCode::NOT_FOUND, 40402),
        SchemaError::NoSchema => (StatusCode::NOT_FOUND, 40403),
        SchemaError::Deleted { version: None } => (StatusCode::NOT_FOUND, 40404),
        SchemaError::NotDeleted { version: None } => (StatusCode::NOT_FOUND, 40405),
        SchemaError::Deleted { .. } => (StatusCode::NOT_FOUND, 40406),
        SchemaError::NotDeleted { .. } => (StatusCode::NOT_FOUND, 40407),
        SchemaError::InvalidVersion => (StatusCode::UNPROCESSABLE_ENTITY, 42202),
        SchemaError::Referenced { .. } => (StatusCode::UNPROCESSABLE_ENTITY, 42206),
        _ => (StatusCode::UNPROCESSABLE_ENTITY, 42201),
    };
    Ok(refuse(status, code, error.to_string()))
}

pub(super) fn refuse<T>(status: StatusCode, error_code: u32, message: String) -> OrRefusal<T> {
    Err(SchemaRefusal { error_code, message, status })
}
