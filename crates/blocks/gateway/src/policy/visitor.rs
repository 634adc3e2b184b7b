//! [`Visitor`]: what the policies of a rule learn about a client, and pass on to each other.

use crate::{client::Sender, identity::Identity};
use http::HeaderValue;
use std::sync::Arc;

/// The client of a request, as the policies of its rule get to know it.
pub(crate) struct Visitor {
    pub(crate) sender: Sender,
    /// Who it is by the rule's login, and by its certificate.
    pub(crate) login: Option<Arc<Identity>>,
    pub(crate) certified: Option<Arc<Identity>>,
    /// The cookies that its response sets.
    pub(crate) cookies: Vec<HeaderValue>,
}

impl Visitor {
    pub(crate) fn new(sender: Sender) -> Self {
        Self { sender, login: None, certified: None, cookies: Vec::new() }
    }

    pub(crate) fn identity(&self) -> Option<&Identity> {
        self.login.as_deref().or(self.certified.as_deref())
    }
}
