//! `middleware.http.routeralias`: rewrites alias paths to routes of the API.

use super::{HandlerSettings, SetupError, refused};
use crate::errors::Fault;
use http::{StatusCode, Uri, request::Parts, uri::PathAndQuery};
use matchit::Router;
use outrigger_resources::spellings::url;
use percent_encoding::percent_decode_str;
use serde_json::Value;

pub(super) struct RouterAlias(Router<String>);

impl RouterAlias {
    pub(super) fn new(settings: HandlerSettings<'_>) -> Result<Self, SetupError> {
        let routes = match settings.text("routes") {
            Some(text) => match outrigger_resources::plain_value(text)? {
                Value::Object(routes) => routes.into_iter().collect(),
                _ => return Err(SetupError::RoutesShape),
            },
            // The older form: an entry for each route.
            None => settings.0.iter().map(|(from, to)| (from.clone(), to.clone().into())).collect(),
        };

        let mut router = Router::new();
        let routes: Vec<(String, Value)> = routes;
        for (from, to) in routes {
            let to = to.as_str().filter(|to| to.starts_with('/'));
            let to = to.filter(|to| PathAndQuery::try_from(*to).is_ok());
            let to = to.ok_or_else(|| SetupError::RouteTarget(from.clone()))?;
            let names = from.split('{').skip(1).filter_map(|rest| rest.split('}').next());
            if !from.starts_with('/') || names.into_iter().any(|name| name.contains(':')) {
                return Err(SetupError::RouteSource(from));
            }
            router
                .insert(&*from, to.to_owned())
                .map_err(|error| SetupError::Route(from.clone(), error))?;
        }
        Ok(Self(router))
    }

    /// Rewrites an alias path. Its `{name}` parameters become query parameters.
    pub(super) fn pass(&self, head: &mut Parts) -> Result<(), Fault> {
        let Ok(alias) = self.0.at(head.uri.path()) else { return Ok(()) };
        let parameters = alias.params.iter().map(|(name, value)| {
            let value = percent_decode_str(value).decode_utf8_lossy();
            format!("{name}={}", url::query_value(&value))
        });
        let query: Vec<String> =
            parameters.chain(head.uri.query().map(ToOwned::to_owned)).collect();
        let to = alias.value;
        let separator = if alias.value.contains('?') { "&" } else { "?" };
        let separator = if query.is_empty() { "" } else { separator };
        let target = PathAndQuery::try_from(format!("{to}{separator}{}", query.join("&")));
        let mut uri = head.uri.clone().into_parts();
        uri.path_and_query = target.ok();
        head.uri = Uri::from_parts(uri).map_err(|_| {
            let message = "the path and query are too long for the route they lead to";
            refused(StatusCode::BAD_REQUEST, tonic::Code::InvalidArgument, message)
        })?;
        Ok(())
    }
}
