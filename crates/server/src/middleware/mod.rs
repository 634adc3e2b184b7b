//! HTTP middleware: what requests pass on their way to the API (`httpPipeline` of a configuration), and calls on their way to
//! the app (`appHttpPipeline`).
//!
//! ```text
//!   request -- token of the API -- httpPipeline -- route        call -- access list -- appHttpPipeline -- app
//! ```
//!
//! Each handler sees the head of a request, in pipeline order, and passes it on, changed or not, or refuses it. Types
//! and settings have the same names as in Dapr. Without a pipeline nothing here runs.

mod bearer;
mod client_credentials;
mod condition;
mod keys;
mod provider;
mod rate_limit;
mod router_alias;
mod router_checker;
mod setup_error;
mod signing_key;
#[cfg(test)]
mod tests;
mod token;

use crate::{
    errors::{Fault, catalogue},
    names,
    problem::ListedProblem,
};
use bearer::Bearer;
pub use bearer::{Claims, cookie_values};
pub(crate) use client_credentials::AddedToken;
use client_credentials::ClientCredentials;
use condition::RequestCondition;
use http::{Response, StatusCode, request::Parts};
use outrigger_calls::{Body, OutboundClient, RequestFilter};
use outrigger_kernel::{BoxFuture, World};
use outrigger_resources::spellings::{self, nearest};
use percent_encoding::percent_decode_str;
use rate_limit::RateLimit;
use router_alias::RouterAlias;
use router_checker::RouterChecker;
pub use setup_error::SetupError;
use std::{borrow::Cow, cell::RefCell, collections::BTreeMap, fmt, sync::Arc};

/// The supported middleware types.
pub const TYPES: [&str; 6] = [
    "middleware.http.bearer",
    "middleware.http.cel",
    "middleware.http.oauth2clientcredentials",
    "middleware.http.ratelimit",
    "middleware.http.routeralias",
    "middleware.http.routerchecker",
];

/// The component that defines one handler of a pipeline.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Spec {
    /// The component's name.
    pub name: String,
    /// The component's type, such as `middleware.http.bearer`.
    pub type_name: String,
    /// The component's metadata, with references resolved.
    pub settings: BTreeMap<String, String>,
}

/// The dependencies of middleware handlers.
#[derive(Clone)]
pub struct MiddlewareContext {
    /// Clocks, randomness and tasks.
    pub world: Arc<dyn World>,
    /// The client for requests to identity providers.
    pub outbound: Arc<OutboundClient>,
}

/// Handlers in the order in which requests pass them.
pub struct Pipeline {
    handlers: Vec<(String, Middleware)>,
    context: MiddlewareContext,
}

enum Middleware {
    Bearer(Bearer),
    ClientCredentials(ClientCredentials),
    Condition(RequestCondition),
    RateLimit(RateLimit),
    RouterAlias(RouterAlias),
    RouterChecker(RouterChecker),
}

/// Builds a pipeline; `None` if there are no handlers.
///
/// # Errors
/// The index of the first invalid handler, and the reason.
pub fn pipeline(
    specs: Vec<Spec>,
    context: &MiddlewareContext,
) -> Result<Option<Arc<Pipeline>>, (usize, SetupError)> {
    let built = specs.into_iter().enumerate().map(|(index, spec)| {
        let handler = Middleware::new(&spec, context).map_err(|reason| (index, reason))?;
        Ok((spec.name, handler))
    });
    let handlers: Vec<_> = built.collect::<Result<_, _>>()?;
    let has_handlers = !handlers.is_empty();
    Ok(has_handlers.then(|| Arc::new(Pipeline { handlers, context: context.clone() })))
}

impl Middleware {
    fn new(
        Spec { type_name, settings, .. }: &Spec,
        context: &MiddlewareContext,
    ) -> Result<Self, SetupError> {
        let looked_up = RefCell::default();
        let all = settings;
        let settings = HandlerSettings(all, &looked_up);
        let handler = match type_name.to_ascii_lowercase().as_str() {
            "middleware.http.bearer" => Self::Bearer(Bearer::new(settings)?),
            "middleware.http.cel" => Self::Condition(RequestCondition::new(settings)?),
            "middleware.http.oauth2clientcredentials" => {
                Self::ClientCredentials(ClientCredentials::new(settings)?)
            }
            "middleware.http.ratelimit" => {
                Self::RateLimit(RateLimit::new(settings, context.world.random())?)
            }
            "middleware.http.routeralias" => Self::RouterAlias(RouterAlias::new(settings)?),
            "middleware.http.routerchecker" => Self::RouterChecker(RouterChecker::new(settings)?),
            other => return Err(SetupError::UnknownType(other.to_owned())),
        };

        let looked_up = looked_up.borrow();
        let known = |name: &str| looked_up.iter().any(|entry| entry.eq_ignore_ascii_case(name));
        // Reject likely typos: a filter or limit that is silently ignored would let requests through.
        for name in all.keys().filter(|name| !known(name)) {
            if let Some(near) = nearest(name, looked_up.iter().map(String::as_str)) {
                return Err(SetupError::Misspelt(name.clone(), near.to_owned()));
            }
        }
        Ok(handler)
    }
}

impl Pipeline {
    /// What its handlers have noticed, as problems of `app`. `place` names the pipeline for the reader.
    #[must_use]
    pub fn problems(&self, app: &str, place: &str) -> Vec<ListedProblem> {
        let problems = self.handlers.iter().filter_map(|(_, handler)| match handler {
            Middleware::Bearer(bearer) => bearer.problem(app, place),
            _ => None,
        });
        problems.collect()
    }

    /// Runs every handler on the head of a request, in order. `client` identifies the caller.
    pub fn pass<'a>(
        &'a self,
        client: &'a str,
        head: &'a mut Parts,
    ) -> BoxFuture<'a, Result<(), Fault>> {
        Box::pin(async move {
            for (name, handler) in &self.handlers {
                let passed = match handler {
                    Middleware::Bearer(bearer) => bearer.pass(&self.context, head).await,
                    Middleware::ClientCredentials(credentials) => {
                        credentials.pass(&self.context, head).await
                    }
                    Middleware::Condition(condition) => condition.pass(client, head),
                    Middleware::RateLimit(limit) => limit.pass(client, self.context.world.mono()),
                    Middleware::RouterAlias(alias) => alias.pass(head),
                    Middleware::RouterChecker(checker) => checker.pass(head),
                };
                if let Err(fault) = passed {
                    tracing::debug!(handler = name, %fault, "a request was refused");
                    return Err(fault);
                }
            }
            Ok(())
        })
    }
}

impl RequestFilter for Pipeline {
    fn pass<'a>(&'a self, head: &'a mut Parts) -> BoxFuture<'a, Option<Response<Body>>> {
        Box::pin(async move {
            // The caller's runtime sets this header, so the calling app cannot forge it.
            let caller = head.headers.get(names::CALLER_APP_ID);
            let caller = caller.and_then(|id| id.to_str().ok()).unwrap_or_default().to_owned();
            Self::pass(self, &caller, head).await.err().map(Fault::into_reply)
        })
    }
}

impl fmt::Debug for Pipeline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.handlers.iter().map(|(name, _)| name)).finish()
    }
}

impl fmt::Debug for MiddlewareContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("MiddlewareContext")
    }
}

/// The metadata of a component, and the names that were looked up. Names are case-insensitive, and an empty value
/// counts as missing.
#[derive(Clone, Copy)]
struct HandlerSettings<'a>(&'a BTreeMap<String, String>, &'a RefCell<Vec<String>>);

impl<'a> HandlerSettings<'a> {
    fn text(self, name: &str) -> Option<&'a str> {
        self.1.borrow_mut().push(name.to_owned());
        let entry = self.0.iter().find(|(key, _)| key.eq_ignore_ascii_case(name));
        entry.map(|(_, text)| text.trim()).filter(|text| !text.is_empty())
    }

    /// The value of the first of `names` that is set.
    fn required(self, names: &[&str]) -> Result<&'a str, SetupError> {
        let value = names.iter().find_map(|name| self.text(name));
        value.ok_or_else(|| {
            SetupError::Missing(names.first().copied().unwrap_or_default().to_owned())
        })
    }

    /// A switch that is off unless it is given. An empty one is refused, since an unfilled template must not turn a check off.
    fn switch(self, name: &str) -> Result<bool, SetupError> {
        let text = self.text(name).unwrap_or_default();
        if !self.0.keys().any(|key| key.eq_ignore_ascii_case(name)) {
            return Ok(false);
        }
        spellings::switch(text).map_err(|_| SetupError::Switch(name.to_owned()))
    }

    fn pattern(self, name: &str) -> Result<Option<regex::Regex>, SetupError> {
        let pattern = self.text(name).map(regex::Regex::new).transpose();
        pattern.map_err(|error| SetupError::Pattern(name.to_owned(), error))
    }
}

/// The path of a request, percent-decoded as its receiver may read it.
fn decoded_path(head: &Parts) -> Cow<'_, str> {
    percent_decode_str(head.uri.path()).decode_utf8_lossy()
}

/// Refuses a path of a gateway's client that the app may read in another way than a rule does, such as `/a//b`.
fn refuse_ambiguous_path(head: &Parts) -> Result<(), Fault> {
    if !head.headers.contains_key(outrigger_calls::marks::GATEWAY) {
        return Ok(());
    }
    let path = outrigger_calls::CanonicalPath::parse(head.uri.path());
    let Some(ambiguity) = path.map_or_else(Some, |path| path.ambiguity()) else { return Ok(()) };
    let message = format!("{ambiguity}, which could lead past a rule of the pipeline");
    Err(refused(StatusCode::BAD_REQUEST, tonic::Code::InvalidArgument, &message))
}

/// The error for a request that a rule refuses.
fn refused(status: StatusCode, grpc: tonic::Code, message: &str) -> Fault {
    Fault::new(&catalogue::MIDDLEWARE_REFUSED, message).status(status, grpc)
}
