//! The participants in a runtime: apps and endpoints with three routes, and bindings whose system has prepared transactions.

use super::messages::SqlStatement;
use crate::{Branch, No, Participants, error::ParticipantError};
use futures_util::future::join_all;
use http::{HeaderMap, HeaderValue, Method, header};
use outrigger_bindings::{BindingError, Statement, TwoPhase, api::BindingComponent};
use outrigger_calls::body;
use outrigger_kernel::{AppName, BoxFuture};
use outrigger_resources::json::Json;
use outrigger_server::{Host, calls::http::HttpCall, errors::Effect, names, trace::Trace};
use serde_json::json;
use std::sync::{Arc, Weak};

/// How much of a response is read, for its reason.
const ANSWER_BYTES_MAX: usize = 64 << 10;

pub(crate) struct HostParticipants(pub(crate) Weak<Host>);

/// The system behind the binding `name`.
pub(super) fn database(host: &Host, name: &str) -> Result<Arc<dyn TwoPhase>, ParticipantError> {
    let components = host.components.load();
    let output =
        components.of::<BindingComponent>().get(name).and_then(|binding| binding.output.as_ref());
    let output = output.ok_or_else(|| ParticipantError::NoBinding {
        name: name.to_owned(),
        why_left_out: components.why_left_out(name),
    })?;
    output.two_phase().ok_or_else(|| ParticipantError::NotTwoPhase(name.to_owned()))
}

impl HostParticipants {
    fn host(&self) -> Result<Arc<Host>, ParticipantError> {
        self.0.upgrade().ok_or(ParticipantError::Stopping)
    }

    /// Posts to the route `verb` of an app.
    async fn post(
        &self,
        branch: Branch<'_>,
        (path, verb): (&str, &'static str),
        data: Option<&Json>,
    ) -> Result<(), No> {
        let host = self.host().map_err(|error| No::Refused(error.to_string()))?;
        let Branch { name, transaction, party, deadline } = branch;
        let coordinator = host
            .name()
            .address_from(AppName::from_address(&party.name, &host.namespace).namespace());
        let mut content = Json::from(
            json!({ "branch": name, "transaction": transaction.id, "coordinator": coordinator }),
        );
        if let Some(data) = data {
            content = content.with("data", data.clone());
        }

        let trace = Trace::from_event(
            &*host.world,
            Some(&transaction.trace),
            None,
            host.settings.sampling_rate.get(),
        );
        let mut headers =
            HeaderMap::from_iter([(header::CONTENT_TYPE, HeaderValue::from_static(names::JSON))]);
        headers.insert(names::PHASE, HeaderValue::from_static(verb));

        // For an app that requires keys by itself. Each request has its own, since it has to reach the app.
        headers.insert(names::IDEMPOTENCY_KEY, host.world.random().into());
        let call = HttpCall::new(&host, &trace, (&Method::POST, ""), Some(deadline));
        let path = format!("{path}/{verb}");

        // A policy's timeout or circuit breaker would keep a participant in doubt.
        let call = if verb == "prepare" { call } else { call.without_policy() };
        let (head, answer) =
            match call.send(&party.name, &path, headers, body::full(content.to_string())).await {
                Ok(response) => response.into_parts(),
                Err(fault) if fault.effect() == Some(Effect::Nothing) => {
                    return Err(No::Refused(fault.message().to_owned()));
                }
                Err(fault) => return Err(No::Unknown(fault.message().to_owned())),
            };

        let answer = body::collect(answer, ANSWER_BYTES_MAX).await.unwrap_or_default();
        let why = format!(
            "{path} answered {} {}",
            head.status.as_u16(),
            String::from_utf8_lossy(&answer).trim()
        );
        match head.status.as_u16() {
            _ if head.headers.contains_key(names::DEGRADED) => {
                Err(No::Unknown("a fallback has answered for it".to_owned()))
            }
            200..300 => Ok(()),
            // These come from a proxy as well, which may have passed the request on.
            408 | 425 | 429 => Err(No::Unknown(why)),
            400..500 => Err(No::Refused(why)),
            _ => Err(No::Unknown(why)),
        }
    }
}

impl Participants for HostParticipants {
    fn prepare<'a>(
        &'a self,
        branch: Branch<'a>,
        work: &'a Json,
    ) -> BoxFuture<'a, Result<String, No>> {
        Box::pin(async move {
            if let Some(path) = &branch.party.path {
                return self
                    .post(branch, (path, "prepare"), Some(work))
                    .await
                    .map(|()| String::new());
            }

            let database = self
                .host()
                .and_then(|host| database(&host, &branch.party.name))
                .map_err(|error| No::Refused(error.to_string()))?;
            let statements: Vec<SqlStatement> = serde_json::from_str(&work.to_string())
                .map_err(|error| No::Refused(error.to_string()))?;
            let statements =
                statements.into_iter().map(|SqlStatement { sql, params, rows_affected }| {
                    Statement { sql, params, rows_affected }
                });
            database.prepare(branch.name, statements.collect(), branch.deadline).await.map_err(
                |error| match error {
                    BindingError::Unknown(why) => No::Unknown(why),
                    error => No::Refused(error.to_string()),
                },
            )
        })
    }

    fn finish<'a>(
        &'a self,
        branch: Branch<'a>,
        commits: bool,
    ) -> BoxFuture<'a, Result<(), ParticipantError>> {
        Box::pin(async move {
            let Some(path) = &branch.party.path else {
                let database = database(&*self.host()?, &branch.party.name)?;
                let finished = database.finish((branch.name, &branch.party.token), commits).await;
                return finished.map_err(|error| ParticipantError::Failed(error.to_string()));
            };
            let result =
                self.post(branch, (path, if commits { "commit" } else { "abort" }), None).await;
            result.map_err(|(No::Refused(why) | No::Unknown(why))| ParticipantError::Failed(why))
        })
    }

    fn prepared<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, Vec<(String, String)>> {
        Box::pin(async move {
            let Ok(host) = self.host() else { return Vec::new() };
            let names: Vec<_> =
                host.components.load().of::<BindingComponent>().keys().cloned().collect();
            let of_binding = async |name: &String| {
                let branches = database(&host, name).ok()?.prepared(prefix).await.ok()?;
                Some(branches.into_iter().map(|branch| (name.clone(), branch)).collect::<Vec<_>>())
            };
            join_all(names.iter().map(of_binding)).await.into_iter().flatten().flatten().collect()
        })
    }
}
