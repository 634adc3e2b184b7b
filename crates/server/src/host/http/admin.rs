//! The admin token: a runtime that has one serves operators' routes only to requests that carry it.

use super::{Exchange, route::Access};
use crate::{
    Host,
    errors::{Fault, catalogue},
    names,
};
use http::HeaderMap;
use outrigger_kernel::BoxFuture;
use std::{io, sync::Arc};

/// A [part](crate::HostState::part) of a host: tells whether a token that is not the admin token opens this request all the same.
#[derive(Clone, Copy, Debug)]
pub struct OperatorTokens(pub for<'a> fn(&'a Exchange<'a>, &'a str) -> BoxFuture<'a, bool>);

/// Another system that knows who the operators are. An `Arc<dyn OperatorReview>` is a [part](crate::HostState::part) of a host.
pub trait OperatorReview: Send + Sync {
    /// The name of the operator who has `token`, or why the token is not accepted.
    fn operator<'a>(&'a self, token: &'a str) -> BoxFuture<'a, io::Result<String>>;
}

/// A [part](crate::HostState::part) of a host: records the name and the target of a request that acts with the admin token.
#[derive(Clone, Copy, Debug)]
pub struct AdminAudit(pub for<'a> fn(&'a Host, &'a str, String) -> BoxFuture<'a, ()>);

impl AdminAudit {
    /// The recorder of `host`, if `headers` have its admin token.
    pub(crate) fn of(host: &Host, headers: &HeaderMap) -> Option<Self> {
        if host.settings.admin_token.as_ref()?.is_in(headers) {
            host.part().get().copied()
        } else {
            None
        }
    }
}

/// Whether [`admit`] may refuse or record the request.
pub(crate) fn is_guarded(x: &Exchange<'_>) -> bool {
    matches!(x.matched.route.access, Access::Admin | Access::Owner)
}

/// Refuses a request that needs an operator's token and has none. Records one that changes something with the admin token.
pub(crate) async fn admit(x: &Exchange<'_>) -> Result<(), Fault> {
    if let Err(fault) = authorize(x) {
        return Box::pin(admit_other_token(x, fault)).await;
    }
    if is_guarded(x)
        && !x.parts.method.is_safe()
        && let Some(AdminAudit(record)) = AdminAudit::of(x.host, &x.parts.headers)
    {
        record(x.host, x.matched.route.name, target_of(x)).await;
    }
    Ok(())
}

fn target_of(x: &Exchange<'_>) -> String {
    let separator = if x.query.0.is_empty() { "" } else { "?" };
    format!("{} {}{separator}{}", x.parts.method, x.path, x.query.0)
}

/// Admits a request with the stored token of an operator, or with a token that passes the review. Others get `fault`.
async fn admit_other_token(x: &Exchange<'_>, fault: Fault) -> Result<(), Fault> {
    let presented =
        x.parts.headers.get(names::ADMIN_TOKEN).and_then(|presented| presented.to_str().ok());
    let Some(presented) = presented.filter(|presented| !presented.is_empty()) else {
        return Err(fault);
    };
    if let Some(OperatorTokens(opens)) = x.host.part::<OperatorTokens>().get()
        && opens(x, presented).await
    {
        return Ok(());
    }
    let Some(review) = x.host.part::<Arc<dyn OperatorReview>>().get() else { return Err(fault) };

    let name = x.matched.route.name;
    let operator = review.operator(presented).await.map_err(|why| {
        Fault::new(&catalogue::ADMIN_TOKEN, format!("{name} needs an operator's token: {why}"))
    })?;
    if !x.parts.method.is_safe()
        && let Some(AdminAudit(record)) = x.host.part::<AdminAudit>().get()
    {
        // The name comes first, since the trail shortens long entries.
        record(x.host, name, format!("{operator}: {}", target_of(x))).await;
    }
    Ok(())
}

/// Refuses a request that needs the admin token and does not carry it.
fn authorize(x: &Exchange<'_>) -> Result<(), Fault> {
    let Some(token) = &x.host.settings.admin_token else { return Ok(()) };
    let is_other = |app_id: &str| !app_id.is_empty() && app_id != &*x.host.app_id;
    let scope = match x.matched.route.access {
        Access::Admin => "",
        Access::Owner if x.query.get("appID").is_some_and(|app_id| is_other(&app_id)) => {
            " for another app"
        }
        Access::Probe | Access::Read | Access::App | Access::Owner => return Ok(()),
    };

    let request_has =
        match x.parts.headers.get(names::ADMIN_TOKEN).filter(|presented| !presented.is_empty()) {
            Some(_) if token.is_in(&x.parts.headers) => return Ok(()),
            Some(_) => "another one",
            None => "none",
        };
    let name = x.matched.route.name;
    let message = format!("{name}{scope} needs the admin token, and the request has {request_has}");
    Err(Fault::new(&catalogue::ADMIN_TOKEN, message))
}
