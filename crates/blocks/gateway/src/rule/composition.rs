//! [`Composition`]: a backend that is made of several calls. `compose.rs` makes them.

use outrigger_resources::gateway as spec;
use std::sync::Arc;

#[derive(Debug)]
pub(crate) struct Composition {
    pub(crate) spec: spec::Composition,
    /// Finds the parameters in the path of a request.
    pub(crate) path: matchit::Router<()>,
}

/// The path of a composition is invalid.
#[derive(Debug, thiserror::Error)]
#[error("{path} is no path with parameters in braces: {error}")]
pub(crate) struct BadTemplate {
    path: String,
    error: matchit::InsertError,
}

impl Composition {
    pub(crate) fn new(spec: &spec::Composition) -> Result<Arc<Self>, BadTemplate> {
        let mut path = matchit::Router::new();
        path.insert(&spec.path, ())
            .map_err(|error| BadTemplate { path: spec.path.clone(), error })?;
        Ok(Arc::new(Self { spec: spec.clone(), path }))
    }
}
