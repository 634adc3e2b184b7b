//! The components of a test runtime, which must reach no external system unasked.
//!
//! Stores and brokers are embedded, and outgoing HTTP ends at a stub. This file closes the remaining ways out.

use super::Builder;
use http::header::CONTENT_TYPE;
use outrigger_bindings::{BindingError, Output, Request, Response, api::BindingComponent};
use outrigger_calls::{Base, OutboundClient, Timeouts, body};
use outrigger_command::failure::Failure;
use outrigger_kernel::{BoxFuture, Deadline, World};
use outrigger_resources::{
    Component, ComponentBlock, Direction, PolicyKind, json::Json, spellings::url,
};
use outrigger_server::names;
use std::{borrow::Cow, sync::Arc};

/// The domain of the hosts at which the stubs of bindings are called.
pub const BINDING_DOMAIN: &str = ".binding.invalid";
/// The bindings that reach no other system, or only through HTTP.
const CONFINED_BINDINGS: [&str; 2] = ["bindings.cron", "bindings.http"];
/// These policies remember the last seconds of real time. Over a jump of the clock, a breaker would stay open for days.
const POLICIES_IN_REAL_TIME: [PolicyKind; 4] =
    [PolicyKind::CircuitBreaker, PolicyKind::RateLimit, PolicyKind::Throttle, PolicyKind::Cache];
/// The operations that the usual bindings have.
const OPERATIONS: [&str; 10] = [
    "create",
    "get",
    "delete",
    "list",
    "exec",
    "query",
    "close",
    "increment",
    "presign",
    "mutation",
];
const RESPONSE_BYTES_MAX: usize = 16 << 20;

/// `component` as it is used in `world`.
pub(super) fn confined<'a>(world: &dyn World, component: &'a Component) -> Cow<'a, Component> {
    if world.sandbox().is_none() {
        return Cow::Borrowed(component);
    }

    let mut component = component.clone();
    if component.type_name == "state.replicated" {
        // It would send the test's writes to the other sites.
        "state.outrigger".clone_into(&mut component.type_name);
        component.metadata.retain(|entry| entry.name.eq_ignore_ascii_case("keyPrefix"));
    }
    let bucket =
        if component.type_name.starts_with("workflow.") { "archive" } else { "claimcheck" };
    component.metadata.retain(|entry| !entry.name.to_ascii_lowercase().starts_with(bucket));
    Cow::Owned(component)
}

/// Whether a policy has no effect in `world`.
pub(super) fn is_policy_off(world: &dyn World, kind: PolicyKind, name: &str) -> bool {
    POLICIES_IN_REAL_TIME.contains(&kind) && !is_real(world, name)
}

pub(super) fn is_real(world: &dyn World, name: &str) -> bool {
    world.sandbox().is_none_or(|sandbox| sandbox.stub_address(name).is_none())
}

impl Builder<'_> {
    /// Adds a stub in place of `component`, if that is a binding that gets one. Returns whether it did.
    pub(super) fn add_stub(&mut self, component: &Component) -> Result<bool, Failure> {
        let name = &component.head.name;
        let kind = component.type_name.as_str();
        if is_real(&*self.node.world, name)
            || !kind.starts_with("bindings.")
            || CONFINED_BINDINGS.contains(&kind)
        {
            return Ok(false);
        }

        let stub = StubBinding {
            url: format!("http://{name}{BINDING_DOMAIN}"),
            client: Arc::clone(self.node.invoker.outbound()),
        };
        let binding = BindingComponent {
            name: name.as_str().into(),
            made_from: Default::default(),
            output: Some(Arc::new(stub)),
            input: None,
            outbound: self.assembly.policy(name, ComponentBlock::Binding, Direction::Outbound)?,
        };
        self.assembly.built.insert(name.clone(), Arc::new(binding));
        self.register(component, vec!["OUTPUT_BINDING".to_owned()], None);
        Ok(true)
    }
}

/// Sends each operation to the stub as `POST /OPERATION`, with `data` and `metadata` in a JSON body.
struct StubBinding {
    url: String,
    client: Arc<OutboundClient>,
}

impl Output for StubBinding {
    fn operations(&self) -> Vec<&'static str> {
        OPERATIONS.to_vec()
    }

    fn invoke(
        &self,
        request: Request,
        due: Deadline,
    ) -> BoxFuture<'_, Result<Response, BindingError>> {
        Box::pin(async move {
            let base = Base::parse(&self.url).map_err(failed)?;
            let content = Json::from(serde_json::json!({ "metadata": request.metadata }))
                .with("data", Json::or_text(&request.data));
            let head = http::Request::post(format!("/{}", url::segment(&request.operation)))
                .header(CONTENT_TYPE, names::JSON);
            let call = head.body(body::full(content.to_string())).map_err(failed)?;
            let response =
                self.client.send(&base, None, call, Timeouts::until(due)).await.map_err(failed)?;
            let status = response.status();
            let data =
                body::collect(response.into_body(), RESPONSE_BYTES_MAX).await.map_err(failed)?;
            if !status.is_success() {
                return Err(failed(format!("{status}: {}", String::from_utf8_lossy(&data))));
            }
            Ok(Response { data: Some(data), ..Response::default() })
        })
    }
}

fn failed(cause: impl ToString) -> BindingError {
    BindingError::Failed(cause.to_string())
}
