//! The names of apps and the ids of instances.
//!
//! An app is stored as `namespace/id`, or as `id` in the default namespace. The instances of an extension are stored under that name
//! followed by `:` and the name of the extension.

use crate::error::{ID_BYTES_MAX, WorkflowError};
use outrigger_kernel::{AppName, World};
use outrigger_proto::workflows::TaskRouter;
use uuid::Builder;

/// Stands between the names of an app and of an extension. No app's name has it.
pub(crate) const SEPARATOR: char = ':';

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

/// The app whose instances are stored under `name`.
pub(crate) fn owner_of(name: &str) -> &str {
    name.split_once(SEPARATOR).map_or(name, |(app, _)| app)
}

pub(crate) fn check_id(id: &str) -> Result<(), WorkflowError> {
    let is_valid = (1..=ID_BYTES_MAX).contains(&id.len());
    if is_valid { Ok(()) } else { Err(WorkflowError::Id(id.len())) }
}

/// A new random UUID.
pub(crate) fn new_id(world: &dyn World) -> String {
    let high = world.random();
    let low = world.random();
    let bytes = (u128::from(high) << 64 | u128::from(low)).to_be_bytes();
    Builder::from_random_bytes(bytes).into_uuid().to_string()
}
