//! [`Operation`], the types of a route, and [`Call`], with which a command sends a request for it.

use super::{
    answer::{Answer, Decode},
    query::Parameters,
    route::{Access, Route},
};
use crate::names;
use bytes::Bytes;
use http::Method;
use outrigger_command::{
    client::{ApiResponse, Client},
    failure::Failure,
};
use outrigger_resources::spellings::url;
use schemars::JsonSchema;
use serde::Serialize;
use std::marker::PhantomData;

/// A request for the operation `O` that has not been sent yet.
#[must_use]
pub struct Call<'a, O> {
    client: &'a Client,
    method: Method,
    uri: String,
    headers: Vec<(&'a str, &'a str)>,
    body: Result<Bytes, serde_json::Error>,
    operation: PhantomData<fn(O)>,
}

impl<'a, O: Operation> Call<'a, O> {
    fn new(client: &'a Client, path: O::Path<&str>) -> Self {
        let route = O::ROUTE;
        let mut values = path.into_iter();
        let mut uri = format!("/{}", route.versions.first().unwrap_or(&""));
        for segment in route.path.split('/') {
            match segment.starts_with('{').then(|| values.next().unwrap_or_default()) {
                None => uri.push_str(&format!("/{segment}")),
                Some("") if segment.ends_with("?}") => {}
                Some(rest) if segment.ends_with("*}") => {
                    rest.split('/')
                        .for_each(|part| uri.push_str(&format!("/{}", url::query_value(part))));
                }
                Some(value) => uri.push_str(&format!("/{}", url::query_value(value))),
            }
        }

        // Other requests go without the admin token, since their headers may be passed on to an app.
        let token = match route.access {
            Access::Owner | Access::Admin => client.admin_token(),
            _ => None,
        };
        let headers = token.map(|token| (names::ADMIN_TOKEN, token)).into_iter().collect();
        let method = route.methods.first().cloned().unwrap_or(Method::POST);
        Self { client, method, uri, headers, body: Ok(Bytes::new()), operation: PhantomData }
    }

    /// Adds the query parameters.
    pub fn query(mut self, query: &O::Query) -> Self {
        query.write(&mut self.uri);
        self
    }

    /// Adds an entry of request metadata, which is a query parameter `metadata.NAME`.
    pub fn metadata(mut self, name: &str, value: &str) -> Self {
        let name = format!("{}{}", names::METADATA_PREFIX, url::query_value(name));
        super::query::Field::write(&vec![value.to_owned()], &name, &mut self.uri);
        self
    }

    /// Adds a header.
    pub fn header(mut self, name: &'a str, value: &'a str) -> Self {
        self.headers.push((name, value));
        self
    }

    /// Sets the body.
    pub fn json<'b>(self, body: &O::Json<'b>) -> Self
    where
        O::Json<'b>: Serialize,
    {
        Self { body: serde_json::to_vec(body).map(Bytes::from), ..self }
    }

    /// Sets a body that the user has given.
    pub fn content(self, body: impl Into<Bytes>) -> Self {
        Self { body: Ok(body.into()), ..self }
    }

    /// Sends the request and reads the answer. `what` names the operation in a failure.
    pub async fn send(self, what: &str) -> Result<<O::Answer as Decode>::Value, Failure>
    where
        O::Answer: Decode,
    {
        O::Answer::decode(self.response().await?, what)
    }

    /// Sends the request, and returns the response whatever its status.
    pub async fn response(self) -> Result<ApiResponse, Failure> {
        let body = self
            .body
            .map_err(|error| Failure::internal("a request cannot be written").why(error))?;
        self.client.send(self.method, &self.uri, &self.headers, body).await
    }
}

/// A route, and the types of its request and response.
pub trait Operation: Sized + 'static {
    /// Its row in the route table.
    const ROUTE: Route;
    /// What it does. The first sentence is the summary.
    const DESCRIPTION: &'static str;
    /// The request headers that it reads. Its description says what they mean.
    const HEADERS: &'static [&'static str];
    /// The media type of its request body; empty if it has none.
    const MEDIA_TYPE: &'static str;
    /// An array with an element for each placeholder of its path.
    type Path<T: Default>: Default + AsMut<[T]> + IntoIterator<Item = T>;
    /// Its query parameters.
    type Query: Parameters;
    /// Its request body, if that is JSON of a known shape.
    type Json<'a>: JsonSchema;
    /// Its response, unless it fails with a [`Fault`](crate::Fault).
    type Answer: Answer;

    /// Begins a request of a command, with these values for the placeholders.
    fn call<'a>(client: &'a Client, path: Self::Path<&str>) -> Call<'a, Self> {
        Call::new(client, path)
    }
}

#[cfg(test)]
mod tests {
    use super::Operation;
    use crate::{names, policies::http::SetPolicy, registry::http::GetRegistry};
    use outrigger_command::client::Client;
    use outrigger_sim::SimWorld;
    use std::time::Duration;

    #[tokio::test]
    async fn names_are_escaped_and_only_operators_routes_get_the_admin_token() {
        let client = Client::new(1, None, Duration::ZERO, SimWorld::new(1));
        let client = client.with_admin_token(Some("hush".to_owned()));
        let call = SetPolicy::call(&client, ["a/b?", "open"]);
        assert_eq!(call.uri, "/v1.0-alpha1/policies/a%2Fb%3F/open");
        assert_eq!(call.headers, [(names::ADMIN_TOKEN, "hush")]);
        let call = GetRegistry::call(&client, [""]);
        assert_eq!((&*call.uri, call.headers.len()), ("/v1.0-alpha1/registry", 0));
    }
}
