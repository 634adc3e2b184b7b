//! The admin token: a runtime that has one serves operators' routes only to requests that carry it.

use super::{Exchange, route::Access};
use crate::{
    errors::{Fault, catalogue},
    host::constant_time_eq,
    names,
};
use http::HeaderMap;
use std::fmt;

/// The token that operators' routes need. Its `Debug` form does not show it.
#[derive(Clone)]
pub struct AdminToken(String);

impl AdminToken {
    /// The token `text`, without the white space around it, which no header can carry. `None` if `text` is empty.
    #[must_use]
    pub fn new(text: &str) -> Option<Self> {
        (!text.is_empty()).then(|| Self(text.trim().to_owned()))
    }

    /// Whether `headers` have this token.
    pub(crate) fn is_in(&self, headers: &HeaderMap) -> bool {
        let given = headers.get(names::ADMIN_TOKEN).filter(|given| !given.is_empty());
        given.is_some_and(|given| constant_time_eq(given.as_bytes(), self.0.as_bytes()))
    }
}

impl fmt::Debug for AdminToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AdminToken(..)")
    }
}

/// Refuses a request that needs the admin token and does not carry it.
pub(super) fn authorize(x: &Exchange<'_>) -> Result<(), Fault> {
    let Some(token) = &x.host.settings.admin_token else { return Ok(()) };
    let is_other = |app: &str| !app.is_empty() && app != &*x.host.app_id;
    let scope = match x.matched.route.access {
        Access::Admin => "",
        Access::Owner if x.query.get("appID").is_some_and(|app| is_other(&app)) => {
            " for another app"
        }
        Access::Probe | Access::Read | Access::App | Access::Owner => return Ok(()),
    };
    let found = match x.parts.headers.get(names::ADMIN_TOKEN).filter(|given| !given.is_empty()) {
        Some(_) if token.is_in(&x.parts.headers) => return Ok(()),
        Some(_) => "another one",
        None => "none",
    };
    let name = x.matched.route.name;
    let message = format!("{name}{scope} needs the admin token, and the request has {found}");
    Err(Fault::new(&catalogue::ADMIN_TOKEN, message))
}
