//! [`Rule`]: what happens to the requests that match, with all names resolved and all values checked.

mod backend;
mod composition;
mod cors;
pub(crate) mod filters;
mod session;

pub(crate) use backend::Backend;
pub(crate) use composition::Composition;
pub(crate) use session::Visit;

use crate::{
    annotation::Resolved, claims::HeadLimit, headers::HeaderError, metrics::RuleMetrics,
    path::canonical, policy::Policy,
};
use cors::Cors;
use filters::HeaderChanges;
use outrigger_calls::BadPath;
use outrigger_resources::{gateway as spec, spellings::nearest};
use outrigger_transcoding::Transcoder;
use session::Session;
use std::{collections::BTreeMap, sync::Arc};

/// Where a rule is written. Of rules with equal matches and ranks, the least wins.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RuleOrder {
    /// The name of its route.
    pub(crate) route: String,
    /// Its place among the rules of that route.
    pub(crate) index: usize,
}

/// A rule of a route. The entries of all its matches share it.
#[derive(Debug)]
pub(crate) struct Rule {
    /// The name of its route, and its own if it has one. Counts and traces have it.
    pub(crate) name: Arc<str>,
    pub(crate) order: RuleOrder,
    pub(crate) is_grpc: bool,
    pub(crate) spec: spec::Rule,
    /// Applied before the changes of the chosen backend.
    pub(crate) request: HeaderChanges,
    /// Applied after the changes of the chosen backend, and to refusals too.
    pub(crate) response: HeaderChanges,
    pub(crate) cors: Option<Cors>,
    /// A request must pass all, in this order.
    pub(crate) policies: Vec<Arc<Policy>>,
    pub(crate) mirrors: Vec<spec::Mirror>,
    pub(crate) session: Option<Session>,
    pub(crate) backends: Vec<Backend>,
    /// Empty for a rule from a file.
    pub(crate) resolved: Arc<Resolved>,
    pub(crate) metrics: RuleMetrics,
}

/// What rules refer to by name.
#[derive(Debug, Default)]
pub(crate) struct Named {
    pub(crate) policies: BTreeMap<String, Arc<Policy>>,
    pub(crate) compositions: BTreeMap<String, Arc<Composition>>,
    /// Whether any listener identifies clients by certificates.
    pub(crate) has_client_certificates: bool,
}

/// Why a rule cannot be compiled.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RuleError {
    #[error("there is no {kind} called {name}")]
    Unknown { kind: &'static str, name: String },
    #[error("there is no {kind} called {name}; did you mean {near}?")]
    Misspelt { kind: &'static str, name: String, near: String },
    #[error(
        "the rateLimit of {policy} can be by subject only with jwt, apiKey or externalAuth, in that policy or an earlier one"
    )]
    SubjectWithoutLogin { policy: String },
    #[error(
        "the RoutePolicy {policy} has connections, which only a TCPRoute or a TLSRoute can enforce"
    )]
    Connections { policy: String },
    #[error("only one policy of a rule can have grpcJson")]
    SecondTranscoder,
    #[error("{policy} cannot have jwt or apiKey, since an earlier policy of the rule has a login")]
    SecondLogin { policy: String },
    #[error("{path} cannot replace a path: {error}")]
    Replacement { path: String, error: BadPath },
    #[error(transparent)]
    Header(#[from] HeaderError),
}

fn look_up<T>(
    by_name: &BTreeMap<String, Arc<T>>,
    kind: &'static str,
    name: &str,
) -> Result<Arc<T>, RuleError> {
    if let Some(found) = by_name.get(name) {
        return Ok(Arc::clone(found));
    }
    Err(match nearest(name, by_name.keys().map(String::as_str)) {
        Some(near) => RuleError::Misspelt { kind, name: name.to_owned(), near: near.to_owned() },
        None => RuleError::Unknown { kind, name: name.to_owned() },
    })
}

impl Named {
    pub(crate) fn policy(&self, name: &str) -> Result<Arc<Policy>, RuleError> {
        look_up(&self.policies, "RoutePolicy", name)
    }

    /// The policies with these `names`, if they can follow each other in this order.
    fn policies_of_rule(&self, names: &[String]) -> Result<Vec<Arc<Policy>>, RuleError> {
        let policies = names.iter().map(|name| self.policy(name)).collect::<Result<Vec<_>, _>>()?;
        if let Some(policy) = policies.iter().find(|policy| policy.options.connections.is_some()) {
            return Err(RuleError::Connections { policy: policy.name.clone() });
        }

        // A certificate names the client before any policy runs.
        let mut is_client_known = self.has_client_certificates;
        for policy in &policies {
            is_client_known |= policy.has_login();
            if !is_client_known && policy.spec.rate_limit.is_some_and(|limit| limit.is_by_subject) {
                return Err(RuleError::SubjectWithoutLogin { policy: policy.name.clone() });
            }
        }

        if policies.iter().filter(|policy| policy.transcoder.is_some()).count() > 1 {
            return Err(RuleError::SecondTranscoder);
        }

        // Idempotency keys, caches and limits go by one identity, so only the first login names the client.
        let mut later_logins = policies.iter().filter(|policy| policy.has_login()).skip(1);
        if let Some(policy) =
            later_logins.find(|policy| policy.spec.jwt.is_some() || policy.spec.api_key.is_some())
        {
            return Err(RuleError::SecondLogin { policy: policy.name.clone() });
        }
        Ok(policies)
    }

    /// Compiles a backend of a rule that makes `rule_changes` to the headers of its requests.
    fn backend(
        &self,
        backend: &spec::Backend,
        rule_changes: &spec::HeaderChanges,
    ) -> Result<Backend, RuleError> {
        let changes = [rule_changes, &backend.filters.request];
        let is_changed = changes.iter().any(|change| **change != spec::HeaderChanges::default());
        let variant =
            is_changed.then(|| outrigger_resilience::sticky_key(format!("{changes:?}").as_bytes()));

        let composition = if backend.is_composition {
            Some(look_up(&self.compositions, "Composition", &backend.name)?)
        } else {
            None
        };
        Ok(Backend {
            name: backend.name.clone(),
            weight: backend.weight.into(),
            head_limit: HeadLimit::default(),
            variant,
            composition,
            request: HeaderChanges::new(&backend.filters.request)?,
            response: HeaderChanges::new(&backend.filters.response)?,
        })
    }
}

impl Rule {
    pub(crate) fn new(
        order: RuleOrder,
        is_grpc: bool,
        spec: &spec::Rule,
        options: spec::RuleOptions,
        resolved: &Arc<Resolved>,
        named: &Named,
    ) -> Result<Self, RuleError> {
        let filters = &spec.filters;
        let redirect_paths = filters.redirect.iter().flat_map(|redirect| &redirect.path);
        for path in redirect_paths.chain(&filters.path) {
            canonical(&path.text)
                .map_err(|error| RuleError::Replacement { path: path.text.clone(), error })?;
        }

        let route = &order.route;
        let name = match &spec.name {
            Some(rule) => format!("{route}/{rule}"),
            None => route.clone(),
        };
        let backends = spec.backends.iter().map(|backend| named.backend(backend, &filters.request));

        Ok(Self {
            name: name.into(),
            is_grpc,
            request: HeaderChanges::new(&filters.request)?,
            response: HeaderChanges::new(&filters.response)?,
            cors: filters.cors.as_ref().map(Cors::new).transpose()?,
            policies: named.policies_of_rule(&options.policies)?,
            mirrors: options.mirrors,
            session: match &spec.session {
                Some(session) => Some(Session::new(session, route, spec)?),
                None => None,
            },
            order,
            backends: backends.collect::<Result<_, RuleError>>()?,
            spec: spec.clone(),
            resolved: Arc::clone(resolved),
            metrics: RuleMetrics::default(),
        })
    }

    pub(crate) fn transcoder(&self) -> Option<&Transcoder> {
        self.policies.iter().find_map(|policy| policy.transcoder.as_deref())
    }

    /// Whether `other` has a policy that keeps somebody out, and that this rule does not have.
    pub(crate) fn lacks_guard_of(&self, other: &Self) -> bool {
        let mut guards = other.policies.iter().filter(|policy| policy.is_restricted);
        guards.any(|guard| !self.policies.iter().any(|policy| Arc::ptr_eq(policy, guard)))
    }

    /// The largest body of a request.
    pub(crate) fn body_bytes_max(&self, host: &outrigger_server::Host) -> usize {
        self.own_body_bytes_max().unwrap_or(host.settings.max_body_bytes)
    }

    /// The same by its policies alone.
    pub(crate) fn own_body_bytes_max(&self) -> Option<usize> {
        let strictest =
            self.policies.iter().filter_map(|policy| policy.options.max_body_bytes).min()?;
        Some(usize::try_from(strictest).unwrap_or(usize::MAX))
    }

    /// A backend, by the weights.
    pub(crate) fn backend(&self, drawn: u64) -> Option<&Backend> {
        backend::by_weight(&self.backends, drawn)
    }
}
