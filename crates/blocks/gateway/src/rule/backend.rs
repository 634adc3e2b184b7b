//! [`Backend`]: one of the places to which a rule sends its requests.

use super::{composition::Composition, filters::HeaderChanges};
use crate::claims::HeadLimit;
use std::sync::Arc;

#[derive(Debug)]
pub(crate) struct Backend {
    pub(crate) name: String,
    pub(crate) weight: u64,
    pub(crate) head_limit: HeadLimit,
    pub(crate) composition: Option<Arc<Composition>>,
    /// A hash of the changes to the headers of its requests, if there are any.
    pub(crate) variant: Option<u64>,
    pub(crate) request: HeaderChanges,
    pub(crate) response: HeaderChanges,
}

/// The backend into whose share the number `drawn` falls. `None` if none has a weight.
pub(super) fn by_weight(backends: &[Backend], drawn: u64) -> Option<&Backend> {
    let mut left = drawn.checked_rem(backends.iter().map(|backend| backend.weight).sum())?;
    for backend in backends {
        if left < backend.weight {
            return Some(backend);
        }
        left -= backend.weight;
    }
    None
}
