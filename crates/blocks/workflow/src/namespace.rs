//! Resolves the id of another app within the caller's namespace.
//!
//! An app is stored as `namespace/id`, or as `id` in the default namespace.

use crate::error::WorkflowError;
use outrigger_kernel::AppName;
use outrigger_proto::workflows::TaskRouter;

/// The stored name of the app that the app `own` calls `id`.
pub(crate) fn resolve(own: &str, id: &str) -> Result<String, WorkflowError> {
    let namespace = AppName::from_storage_name(own).namespace();
    let (named, app) = id.split_once('/').unwrap_or((namespace, id));
    if named != namespace || app.contains('/') {
        return Err(WorkflowError::Namespace(id.to_owned()));
    }
    Ok(AppName::new(namespace, app).storage_name())
}

/// The stored name of the app that `router` leads to; `None` if that is `own`.
pub(crate) fn target(own: &str, router: &TaskRouter) -> Result<Option<String>, WorkflowError> {
    let app = match (router.target_app_namespace(), router.target_app_id()) {
        (_, "") => return Ok(None),
        ("", id) => resolve(own, id)?,
        (namespace, id) => resolve(own, &format!("{namespace}/{id}"))?,
    };
    Ok(Some(app).filter(|app| app != own))
}

#[cfg(test)]
#[test]
fn ids_resolve_in_the_callers_namespace_only() {
    for (own, id, stored) in [
        ("shop", "pay", Some("pay")),
        ("shop", "default/pay", Some("pay")),
        ("prod/shop", "pay", Some("prod/pay")),
        ("prod/shop", "prod/pay", Some("prod/pay")),
        ("shop", "prod/pay", None),
        ("shop", "default/prod/pay", None),
        ("staging/blog", "prod/shop", None),
        ("prod/shop", "default/pay", None),
    ] {
        assert_eq!(resolve(own, id).ok().as_deref(), stored, "{id} for {own}");
    }
}
