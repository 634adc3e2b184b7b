//! The types of responses: how each is sent, documented, and read by a command.
//!
//! A route with several kinds of response combines them: `Option<A>` is `A` or 204, and `Result<A, B>` is either.

use super::{document::Responses, json::json_as};
use crate::{
    errors::Fault,
    reply::{Reply, data, empty},
};
use bytes::Bytes;
use http::{HeaderMap, HeaderName, StatusCode};
use outrigger_calls::header_value;
use outrigger_command::{
    client::ApiResponse,
    failure::{Exit, Failure},
};
use schemars::JsonSchema;
use serde::{Serialize, de::DeserializeOwned};

/// The response of a route.
pub trait Answer {
    /// Builds the response.
    fn into_reply(self) -> Result<Reply, Fault>;
    /// Lists its statuses and bodies.
    fn document(responses: &mut Responses<'_>);
}

/// An [`Answer`] that a command can read.
pub trait Decode {
    /// What the command gets.
    type Value;
    /// Reads a response. `what` names the operation in the failure for an error status.
    fn decode(response: ApiResponse, what: &str) -> Result<Self::Value, Failure>;
}

const fn status(number: u16) -> StatusCode {
    match StatusCode::from_u16(number) {
        Ok(status) => status,
        Err(_) => panic!("a status has three digits"),
    }
}

/// A response without a body.
#[derive(Debug)]
pub struct Empty<const STATUS: u16 = 204>;

impl<const STATUS: u16> Answer for Empty<STATUS> {
    fn into_reply(self) -> Result<Reply, Fault> {
        let mut reply = empty();
        *reply.status_mut() = const { status(STATUS) };
        Ok(reply)
    }

    fn document(responses: &mut Responses<'_>) {
        responses.empty(STATUS);
    }
}

impl<const STATUS: u16> Decode for Empty<STATUS> {
    type Value = ();

    fn decode(response: ApiResponse, what: &str) -> Result<(), Failure> {
        response.success(what).map(drop)
    }
}

/// A response with `T` as JSON.
#[derive(Debug)]
pub struct Json<T, const STATUS: u16 = 200>(pub T);

impl<T: Serialize + JsonSchema, const STATUS: u16> Answer for Json<T, STATUS> {
    fn into_reply(self) -> Result<Reply, Fault> {
        json_as(const { status(STATUS) }, &self.0)
    }

    fn document(responses: &mut Responses<'_>) {
        responses.json::<T>(STATUS);
    }
}

impl<T: DeserializeOwned, const STATUS: u16> Decode for Json<T, STATUS> {
    type Value = T;

    fn decode(response: ApiResponse, what: &str) -> Result<T, Failure> {
        serde_json::from_slice(&response.success(what)?).map_err(|error| {
            Failure::new("OUTR-0021", Exit::Failed, format!("{what}: the answer cannot be read"))
                .why(error)
        })
    }
}

/// A 200 response with a user's bytes.
#[derive(Debug)]
pub struct Content {
    /// The bytes.
    pub data: Bytes,
    /// Their media type; JSON if unknown, as clients expect.
    pub media_type: Option<String>,
}

impl Answer for Content {
    fn into_reply(self) -> Result<Reply, Fault> {
        Ok(data(self.data, self.media_type.as_deref()))
    }

    fn document(responses: &mut Responses<'_>) {
        responses.content(200, "*/*");
    }
}

impl Decode for Content {
    type Value = Bytes;

    fn decode(response: ApiResponse, what: &str) -> Result<Bytes, Failure> {
        response.success(what)
    }
}

/// The response `A` with more headers. The route's description names them.
#[derive(Debug)]
pub struct WithHeaders<A>(pub A, pub HeaderMap);

impl<A> WithHeaders<A> {
    /// `answer`, without headers so far.
    pub fn new(answer: A) -> Self {
        Self(answer, HeaderMap::new())
    }

    /// Sets a header, unless `value` is not a valid header value.
    pub fn set(&mut self, name: HeaderName, value: &str) {
        if let Ok(value) = header_value(value) {
            self.1.insert(name, value);
        }
    }
}

impl<A: Answer> Answer for WithHeaders<A> {
    fn into_reply(self) -> Result<Reply, Fault> {
        let mut reply = self.0.into_reply()?;
        if reply.headers().is_empty() {
            *reply.headers_mut() = self.1;
        } else {
            reply.headers_mut().extend(self.1);
        }
        Ok(reply)
    }

    fn document(responses: &mut Responses<'_>) {
        A::document(responses);
    }
}

impl<A: Decode> Decode for WithHeaders<A> {
    type Value = A::Value;

    fn decode(response: ApiResponse, what: &str) -> Result<A::Value, Failure> {
        A::decode(response, what)
    }
}

impl<A: Answer> Answer for Option<A> {
    fn into_reply(self) -> Result<Reply, Fault> {
        self.map_or_else(|| Ok(empty()), A::into_reply)
    }

    fn document(responses: &mut Responses<'_>) {
        A::document(responses);
        responses.empty(204);
    }
}

impl<A: Decode> Decode for Option<A> {
    type Value = Option<A::Value>;

    fn decode(response: ApiResponse, what: &str) -> Result<Self::Value, Failure> {
        if response.status == StatusCode::NO_CONTENT {
            return Ok(None);
        }
        A::decode(response, what).map(Some)
    }
}

impl<A: Answer, B: Answer> Answer for Result<A, B> {
    fn into_reply(self) -> Result<Reply, Fault> {
        self.map_or_else(B::into_reply, A::into_reply)
    }

    fn document(responses: &mut Responses<'_>) {
        A::document(responses);
        B::document(responses);
    }
}

/// `B` is taken to have an error status, which becomes a failure.
impl<A: Decode, B> Decode for Result<A, B> {
    type Value = A::Value;

    fn decode(response: ApiResponse, what: &str) -> Result<A::Value, Failure> {
        A::decode(response, what)
    }
}
