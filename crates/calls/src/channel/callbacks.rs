//! Keeps the clients of a gateway away from the paths at which the runtime calls its app.

use super::AppChannel;
use crate::{Body, CallError, RareHeaders, body, http_client::Outgoing, marks};
use http::{HeaderName, Response, request::Parts};

static GATEWAY: HeaderName = marks::GATEWAY;

/// Tells whether the runtime itself calls the app at a path; `None` while it does not know.
pub type CallbackTest = Box<dyn Fn(&str) -> Option<bool> + Send + Sync>;

pub(super) type RequestTest = Box<dyn Fn(&Parts) -> Option<bool> + Send + Sync>;

impl AppChannel {
    /// Keeps calls from a gateway away from the paths that pass `test`. Only the first call has an effect.
    pub fn hide_callbacks(&self, test: CallbackTest) {
        self.hide_requests(move |head| test(head.uri.path()));
    }

    /// The same with a test that sees the whole head of a request.
    pub fn hide_requests(&self, test: impl Fn(&Parts) -> Option<bool> + Send + Sync + 'static) {
        drop(self.is_callback.set(Box::new(test)));
    }

    /// The response in place of the app's, if a call from a gateway is for a callback.
    pub(super) fn refuse_callback(
        &self,
        request: &mut Outgoing,
    ) -> Result<Option<Response<Body>>, CallError> {
        let Some(test) = self.is_callback.get() else { return Ok(None) };
        if !request.head.headers.has_rare(&GATEWAY) {
            return Ok(None);
        }
        request.merge_added();
        let is_callback = test(&request.head)
            .ok_or_else(|| CallError::Away { app: self.pool().name().to_owned() })?;
        if !is_callback {
            return Ok(None);
        }
        Ok(Response::builder().status(404).header(marks::CALLBACK, "1").body(body::empty()).ok())
    }
}
