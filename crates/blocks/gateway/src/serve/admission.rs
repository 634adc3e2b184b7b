//! [`Admission`]: takes a request through the policies of its rule, and keeps what they want of its response.

use crate::{client::Sender, compression, policy::Visitor, refusal::Refusal, rule::Rule};
use http::{HeaderMap, HeaderName, HeaderValue, header, request::Parts};
use outrigger_server::{Host, fresh_id, http::Reply};
use std::ops::ControlFlow;

/// The longest id of a request that is taken from a proxy.
const REQUEST_ID_BYTES_MAX: usize = 200;

pub(super) struct Admission {
    pub(super) visitor: Visitor,
    request_id: Option<(HeaderName, HeaderValue)>,
    compression: compression::Wishes,
}

impl Admission {
    pub(super) fn new(sender: Sender) -> Self {
        Self {
            visitor: Visitor::new(sender),
            request_id: None,
            compression: compression::Wishes::default(),
        }
    }

    pub(super) fn request_id(&self) -> Option<&HeaderValue> {
        self.request_id.as_ref().map(|(_, id)| id)
    }

    /// Passes the policies of `rule`, and tells the backend who the client is.
    pub(super) async fn admit(
        &mut self,
        host: &Host,
        rule: &Rule,
        head: &mut Parts,
    ) -> Result<ControlFlow<Reply>, Refusal> {
        // First, so that a refusal has the id too.
        if let Some(name) = rule.policies.iter().find_map(|policy| policy.request_id.clone()) {
            let is_usable = |id: &HeaderValue| {
                self.visitor.sender.is_proxied && (1..=REQUEST_ID_BYTES_MAX).contains(&id.len())
            };
            let id = head
                .headers
                .remove(&name)
                .filter(is_usable)
                .or_else(|| fresh_id(&*host.world).try_into().ok());
            self.request_id = id.map(|id| (name, id));
            head.headers.extend(self.request_id.clone());
        }

        for policy in &rule.policies {
            if let ControlFlow::Break(reply) = policy.admit(host, head, &mut self.visitor).await? {
                return Ok(ControlFlow::Break(reply));
            }
        }
        if rule.policies.iter().any(|policy| policy.options.compression.is_some()) {
            self.compression = compression::Wishes::take(&mut head.headers);
        }
        if let Some(identity) = self.visitor.identity() {
            identity.write_to(&mut head.headers);
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Compresses the response, if a policy of `rule` and the client both want that.
    pub(super) fn compress(&self, rule: &Rule, reply: &mut Reply) {
        if let Some(settings) =
            rule.policies.iter().find_map(|policy| policy.options.compression.as_ref())
        {
            compression::apply(settings, self.compression, reply);
        }
    }

    /// Gives the response the id of the request, and the cookies of its login.
    pub(super) fn add_headers(&mut self, response: &mut HeaderMap) {
        if let Some((name, id)) = self.request_id.clone() {
            response.insert(name, id);
        }
        for cookie in self.visitor.cookies.drain(..) {
            response.append(header::SET_COOKIE, cookie);
            // The backend may have marked the response as public, not knowing of the login in it.
            response.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        }
    }
}
