//! Typed routes: [`routes!`](crate::routes) declares an [`Operation`] for each, and its handler gets a [`Request`].
//!
//! The same types give the [OpenAPI document](crate::openapi) and the [`Call`](super::Call) with which commands use the route.

pub use super::call::Operation;

use super::{Exchange, answer::Answer, json::parse, query::Parameters, route::PLACEHOLDERS_MAX};
use crate::{errors::Fault, reply::Reply, request::decode};
use bytes::Bytes;
use futures_util::FutureExt;
use outrigger_calls::Body;
use outrigger_kernel::BoxFuture;
use serde::Deserialize;
use std::{borrow::Cow, marker::PhantomData};

/// A request for the operation `O`. Its parts are read on demand, so the handler decides which mistake is reported first.
pub struct Request<'a, O> {
    x: &'a Exchange<'a>,
    body: Body,
    operation: PhantomData<fn(O)>,
}

impl<'a, O: Operation> Request<'a, O> {
    /// The decoded values of the placeholders; empty for an optional one that is absent.
    pub fn path(&self) -> Result<O::Path<Cow<'a, str>>, Fault> {
        let mut decoded = O::Path::<Cow<'a, str>>::default();
        let raw: O::Path<&str> = self.x.matched.values();
        for (value, raw) in decoded.as_mut().iter_mut().zip(raw) {
            *value = decode(raw)?;
        }
        Ok(decoded)
    }

    /// The query parameters.
    #[must_use]
    pub fn query(&self) -> O::Query {
        O::Query::read(self.x.query)
    }

    /// Reads the body and parses it as JSON.
    pub async fn json(self) -> Result<O::Json<'a>, Fault>
    where
        O::Json<'a>: Deserialize<'a>,
    {
        parse(self.bytes().await?)
    }

    /// The same with another parser, such as one with other messages.
    pub async fn json_with<E: From<Fault>>(
        self,
        parse: impl FnOnce(&'a [u8]) -> Result<O::Json<'a>, E>,
    ) -> Result<O::Json<'a>, E> {
        parse(self.bytes().await?)
    }

    /// Reads the whole body, within the size limit and the deadline.
    pub fn bytes(self) -> impl Future<Output = Result<&'a Bytes, Fault>> + Send {
        self.bytes_at_most(usize::MAX)
    }

    /// The same with a `limit` in bytes, if that is lower than the usual one.
    pub async fn bytes_at_most(self, limit: usize) -> Result<&'a Bytes, Fault> {
        let content = self.x.read_at_most(self.body, limit).await?;
        Ok(self.x.content.get_or_init(|| content))
    }

    /// Reads a body with many items, each of which may be as large as a usual body.
    pub async fn bytes_of_many(self) -> Result<&'a Bytes, Fault> {
        let content = self.x.read_many(self.body).await?;
        Ok(self.x.content.get_or_init(|| content))
    }

    /// The body as a stream, without limits.
    #[must_use]
    pub fn into_body(self) -> Body {
        self.body
    }
}

/// Runs the handler of a route. For [`routes!`](crate::routes).
#[doc(hidden)]
pub fn serve<'a, O, F>(
    x: &'a Exchange<'a>,
    body: Body,
    handler: impl FnOnce(&'a Exchange<'a>, Request<'a, O>) -> F + Send + 'a,
) -> BoxFuture<'a, Result<Reply, Fault>>
where
    O: Operation,
    F: Future<Output = Result<O::Answer, Fault>> + Send + 'a,
{
    // An `async` block would copy the handler's large future once more.
    let answering = handler(x, Request { x, body, operation: PhantomData });
    Box::pin(answering.map(|answer| answer?.into_reply()))
}

/// The number of placeholders in a path. For [`routes!`](crate::routes).
#[doc(hidden)]
#[must_use]
pub const fn placeholders(path: &str) -> usize {
    let mut rest = path.as_bytes();
    let mut count = 0;
    while let [first, after @ ..] = rest {
        count += (*first == b'{') as usize;
        rest = after;
    }
    assert!(count <= PLACEHOLDERS_MAX, "a route has more placeholders than a match can hold");
    count
}

/// Declares routes: for each a type that implements [`Operation`], and `ROUTES`, the list of them all.
///
/// ```text
/// routes! {
///     /// Adds a job. The doc comment is the description in the OpenAPI document.
///     ScheduleJob: App WRITE V1_AND_ALPHA1 "jobs/{name+}" {
///         api: "jobs",          // optional: the name in allow and deny lists, if not the first segment
///         console: Write,       // optional: the least `Role` with which the console serves it
///         headers: ["If-Match"], // optional
///         query: JobQuery,      // optional: see `parameters!`
///         json: JobBody<'a>,    // optional; for other bodies `content: "text/plain",`
///         answer: Empty,        // see `http::answer`
///         handler: add,         // async fn add(&Exchange<'_>, Request<'_, ScheduleJob>) -> Result<Empty, Fault>
///     }
/// }
/// ```
///
/// The three words are an [`Access`](crate::http::route::Access), and the methods and versions as
/// [`route`](crate::http::route) names them; other versions are a list in brackets.
#[macro_export]
macro_rules! routes {
    (@or [$default:ty]) => { $default };
    (@or [$default:ty] $given:ty) => { $given };
    (@first $first:expr $(, $rest:expr)*) => { $first };
    (@versions [$($version:literal),+]) => { &[$($version),+] };
    (@versions $name:ident) => { $crate::http::route::$name };
    (@json $json:ty) => { $crate::names::JSON };
    ($($(#[doc = $doc:literal])+ $name:ident: $access:ident $methods:ident $versions:tt $path:literal {
        $(api: $api:literal,)?
        $(console: $role:ident,)?
        $(headers: [$($header:literal),+],)?
        $(query: $query:ty,)?
        $(json: $json:ty,)?
        $(content: $media_type:literal,)?
        answer: $answer:ty,
        handler: $handler:expr,
    })+) => {
        $(
            $(#[doc = $doc])+
            #[derive(Debug)]
            pub struct $name;

            impl $crate::http::Operation for $name {
                const ROUTE: $crate::http::route::Route = $crate::http::route::Route {
                    methods: $crate::http::route::$methods,
                    versions: $crate::routes!(@versions $versions),
                    path: $path,
                    name: stringify!($name),
                    api: $crate::routes!(@first $(Some($api),)? None),
                    access: $crate::http::route::Access::$access,
                    role: $crate::routes!(@first $(Some($crate::http::route::Role::$role),)? None),
                    handler: |x, body| $crate::http::typed::serve::<Self, _>(x, body, $handler),
                    document: |route, document| document.add::<Self>(route),
                };
                const DESCRIPTION: &'static str = concat!($($doc, "\n"),+);
                const HEADERS: &'static [&'static str] = &[$($($header),+)?];
                const MEDIA_TYPE: &'static str = $crate::routes!(@first $($media_type,)? $($crate::routes!(@json $json),)? "");
                type Path<T: Default> = [T; $crate::http::typed::placeholders($path)];
                type Query = $crate::routes!(@or [()] $($query)?);
                type Json<'a> = $crate::routes!(@or [$crate::http::json::Any] $($json)?);
                type Answer = $answer;
            }
        )+

        pub(crate) static ROUTES: &[$crate::http::route::Route] = &[$(<$name as $crate::http::Operation>::ROUTE),+];
    };
}
