//! The border of isolated namespaces, which a call crosses only by a grant. The processes of caller and callee both check it.

use super::Directory;
use crate::{CallError, Caller, Refusal};
use outrigger_kernel::{AppName, namespace_or_default};
use std::sync::Arc;

/// What the name of an isolated namespace ends in that has only the Kubernetes pods of another.
pub const PODS_SUFFIX: &str = ".pods";

/// The namespace of the apps in the isolated namespace `name`. Certificates and stored grants have `name` itself.
#[must_use]
pub fn app_namespace(name: &str) -> &str {
    name.strip_suffix(PODS_SUFFIX).unwrap_or(name)
}

/// Lets the apps of one namespace call an app of another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallGrant {
    /// The namespace of the callers.
    pub callers: String,
    /// The namespace of the callee.
    pub namespace: String,
    /// The id of the callee; `None` for every app.
    pub app_id: Option<String>,
}

impl CallGrant {
    /// Whether it is about calls to `app`.
    #[must_use]
    pub fn covers(&self, app: AppName<'_>) -> bool {
        app.is_in(&self.namespace) && self.app_id.as_ref().is_none_or(|id| id == app.id())
    }
}

/// The border as one process knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Border {
    /// The namespace of the process, if it is isolated.
    pub isolated: Option<String>,
    /// The namespaces beyond the border that have granted calls to it.
    pub neighbours: Vec<String>,
    /// The grants that its namespaces have made or received.
    pub grants: Vec<CallGrant>,
}

/// An extension of a request from another host: the only namespace that the host's certificate is valid for.
#[derive(Clone, Debug)]
pub struct ProvenNamespace(pub Arc<str>);

impl Border {
    pub(super) fn separates(&self, callers: &str, app: AppName<'_>) -> bool {
        !app.is_in(callers)
            && (self.isolated.is_some()
                || self.neighbours.iter().any(|neighbour| app.is_in(neighbour)))
    }

    pub(super) fn allows(&self, callers: &str, app: AppName<'_>) -> bool {
        !self.separates(callers, app) || self.has_grant(callers, app)
    }

    fn has_grant(&self, callers: &str, app: AppName<'_>) -> bool {
        self.grants
            .iter()
            .any(|grant| grant.callers == namespace_or_default(callers) && grant.covers(app))
    }

    fn admits(&self, proven: Option<&str>, claimed: Option<&str>, app: AppName<'_>) -> bool {
        match (proven, claimed) {
            (Some(proven), Some(claimed)) if app_namespace(proven) != claimed => false,
            (Some(proven), _) if self.isolated.as_deref() == Some(proven) => true,
            // An empty id stands for the services of the runtime itself, such as its actors.
            (Some(proven), _) => !app.id().is_empty() && self.has_grant(proven, app),
            (None, Some(claimed)) => self.allows(claimed, app),
            // The sender has access to the whole store, and has checked the border itself.
            (None, None) => true,
        }
    }
}

impl Directory {
    /// Replaces the border.
    pub fn set_border(&self, border: Border) {
        self.border.store(Arc::new(border));
    }

    /// Whether the border lies between the apps of `namespace` and `app`.
    #[must_use]
    pub fn is_across_border(&self, namespace: &str, app: AppName<'_>) -> bool {
        self.border.load().separates(namespace, app)
    }

    /// Checks a call that another process makes to `app`.
    pub(crate) fn check_border(
        &self,
        proven: Option<&ProvenNamespace>,
        caller: Option<&Caller>,
        app: AppName<'_>,
    ) -> Result<(), CallError> {
        let proven = proven.map(|proven| &*proven.0);
        let claimed = caller.map(|caller| &*caller.namespace);
        if self.border.load().admits(proven, claimed, app) {
            return Ok(());
        }
        Err(without_grant(proven.or(claimed).unwrap_or_default(), app))
    }
}

pub(super) fn without_grant(callers: &str, app: AppName<'_>) -> CallError {
    CallError::Forbidden(Refusal {
        caller: format!("the apps of the namespace {},", namespace_or_default(callers)),
        operation: format!("a call to {}, which needs `outrigger namespace grant`", app.address()),
    })
}

#[cfg(test)]
#[test]
fn a_host_of_another_namespace_reaches_only_what_is_granted() {
    let grant = |callers: &str, app_id: Option<&str>| CallGrant {
        callers: callers.to_owned(),
        namespace: "live".to_owned(),
        app_id: app_id.map(str::to_owned),
    };
    let border = Border {
        isolated: Some("live".to_owned()),
        neighbours: Vec::new(),
        grants: vec![grant("web", Some("shop")), grant("ops", None), grant("hub.pods", None)],
    };
    for (proven, claimed, callee, is_admitted) in [
        (Some("live"), Some("live"), "bank", true),
        (Some("live"), None, "", true),
        (Some("web"), Some("web"), "shop", true),
        (Some("web"), None, "shop", true),
        (Some("web"), Some("web"), "bank", false),
        (Some("web"), Some("live"), "shop", false),
        (Some("trial"), None, "shop", false),
        (Some("ops"), None, "bank", true),
        (Some("ops"), None, "", false),
        (Some("hub.pods"), Some("hub"), "bank", true),
        (Some("hub.pods"), Some("ops"), "bank", false),
        (Some("ops.pods"), Some("ops"), "bank", false),
        (None, Some("hub"), "bank", false),
        (None, Some("default"), "shop", false),
        (None, Some("web"), "shop", true),
    ] {
        assert_eq!(
            border.admits(proven, claimed, AppName::new("live", callee)),
            is_admitted,
            "{proven:?} {claimed:?} {callee}"
        );
    }
    assert!(!Border::default().admits(Some("web"), None, AppName::new("", "shop")));
    assert!(Border::default().admits(None, Some("web"), AppName::new("", "shop")));
}
