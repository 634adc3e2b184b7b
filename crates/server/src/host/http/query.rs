//! Typed query parameters: [`parameters!`](crate::parameters) declares those of a route as a struct.

use super::document::Document;
use crate::{
    errors::{Fault, malformed},
    request::Query,
};
use outrigger_resources::spellings::url;
use schemars::JsonSchema;
use serde_json::Value;
use std::{marker::PhantomData, time::Duration};

/// The query parameters of a route.
pub trait Parameters: Default {
    /// Takes them from a request. This cannot fail: the handler parses the values, since it knows how to name a mistake.
    fn read(query: Query<'_>) -> Self;
    /// Appends them to a URI.
    fn write(&self, uri: &mut String);
    /// Their parameter objects in OpenAPI.
    fn document(document: &mut Document) -> Vec<Value>;
}

impl Parameters for () {
    fn read(_: Query<'_>) {}

    fn write(&self, _: &mut String) {}

    fn document(_: &mut Document) -> Vec<Value> {
        Vec::new()
    }
}

/// A field of [`Parameters`]: a [`Parameter`], or a `Vec<String>` for one that may be repeated.
pub trait Field {
    /// The type that clients are told to send.
    type Sent: JsonSchema;
    /// Takes the parameter `name` from a request.
    fn read(query: Query<'_>, name: &str) -> Self;
    /// Its values.
    fn values(&self) -> &[String];

    /// Appends it to a URI as `name`.
    fn write(&self, name: &str, uri: &mut String) {
        for value in self.values() {
            let separator = if uri.contains('?') { '&' } else { '?' };
            uri.push_str(&format!("{separator}{name}={}", url::query_value(value)));
        }
    }
}

/// The text of an optional parameter that stands for a `T`.
#[derive(Clone, Debug)]
pub struct Parameter<T = String>(Option<String>, PhantomData<fn(T)>);

impl<T> Parameter<T> {
    /// The decoded text, if the request has the parameter.
    #[must_use]
    pub fn get(&self) -> Option<&str> {
        self.0.as_deref()
    }
}

impl<T> Default for Parameter<T> {
    fn default() -> Self {
        Self(None, PhantomData)
    }
}

impl<T: ToString> From<Option<T>> for Parameter<T> {
    fn from(value: Option<T>) -> Self {
        Self(value.as_ref().map(T::to_string), PhantomData)
    }
}

impl<T: JsonSchema> Field for Parameter<T> {
    type Sent = T;

    fn read(query: Query<'_>, name: &str) -> Self {
        Self(query.get(name).map(Into::into), PhantomData)
    }

    fn values(&self) -> &[String] {
        self.0.as_slice()
    }
}

impl Field for Vec<String> {
    type Sent = Self;

    fn read(query: Query<'_>, name: &str) -> Self {
        query.pairs().filter(|(key, _)| key == name).map(|(_, value)| value.into()).collect()
    }

    fn values(&self) -> &[String] {
        self
    }
}

/// Declares a struct of query parameters. A field is `field: Parameter<u32> = "name",`, and its doc comment is the
/// description in the OpenAPI document.
#[macro_export]
macro_rules! parameters {
    ($(#[doc = $doc:literal])+ $name:ident { $($(#[doc = $field_doc:literal])+ $field:ident: $type:ty = $wire:literal,)+ }) => {
        $(#[doc = $doc])+
        #[derive(Clone, Debug, Default)]
        pub struct $name {
            $($(#[doc = $field_doc])+ pub $field: $type,)+
        }

        impl $crate::http::query::Parameters for $name {
            fn read(query: $crate::http::Query<'_>) -> Self {
                Self { $($field: $crate::http::query::Field::read(query, $wire),)+ }
            }

            fn write(&self, uri: &mut String) {
                $($crate::http::query::Field::write(&self.$field, $wire, uri);)+
            }

            fn document(document: &mut $crate::openapi::Document) -> Vec<$crate::http::json::Any> {
                vec![$(document.parameter::<<$type as $crate::http::query::Field>::Sent>($wire, concat!($($field_doc),+))),+]
            }
        }
    };
}

parameters! {
    /// The parameters of a long poll.
    LongPoll {
        /// The version in an earlier response. The request waits until there is a newer one.
        after: Parameter<u64> = "after",
        /// How long it waits at most.
        wait: Parameter<f64> = "waitInSeconds",
    }
}

impl LongPoll {
    /// The last version that the client has seen, and how long it waits for a change.
    pub fn parse(&self) -> Result<(Option<u64>, Option<Duration>), Fault> {
        let after = self.after.get().map(|text| text.parse()).transpose();
        let after = after
            .map_err(|_| malformed("after must be the version number from an earlier response"))?;
        let wait = self.wait.get().map(|text| {
            let seconds = text.parse().ok().filter(|seconds: &f64| *seconds >= 0.0);
            let seconds =
                seconds.ok_or_else(|| malformed("waitInSeconds must be a number, 0 or more"))?;
            Ok::<_, Fault>(Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX))
        });
        Ok((after, wait.transpose()?))
    }
}
