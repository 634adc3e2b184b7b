//! A discovery source that merges the endpoints of several sources.

use super::{ENDPOINTS_MAX, Endpoint, FindError, Found, Source};
use outrigger_kernel::BoxFuture;
use parking_lot::Mutex;
use std::{sync::Arc, time::Duration};

/// The validity of a failed source's last set, after which the source is queried again.
const FAILED_FOR: Duration = Duration::from_secs(5);

/// The endpoints of several sources together. Of two with the same name, that of the earlier source wins.
///
/// A source that fails contributes its last result. A failure is an error only if no source has ever succeeded.
#[derive(Debug)]
pub struct MergedSources {
    sources: Vec<Arc<dyn Source>>,
    last: Mutex<Vec<Option<Vec<Endpoint>>>>,
}

impl MergedSources {
    /// Merges these sources.
    #[must_use]
    pub fn new(sources: Vec<Arc<dyn Source>>) -> Self {
        let last = Mutex::new(vec![None; sources.len()]);
        Self { sources, last }
    }
}

impl Source for MergedSources {
    fn find(&self) -> BoxFuture<'_, Result<Found, FindError>> {
        Box::pin(async move {
            let results = self.sources.iter().map(|source| source.find());
            let results = futures_util::future::join_all(results).await;
            let mut last = self.last.lock();
            let mut endpoints = Vec::<Endpoint>::new();
            let mut valid_for = None;
            let mut failure = None;
            let mut names = std::collections::HashSet::new();
            let mut is_known = false;
            for (result, last) in results.into_iter().zip(last.iter_mut()) {
                let validity = match result {
                    Ok(found) => {
                        *last = Some(found.endpoints);
                        found.valid_for
                    }
                    Err(error) => {
                        failure = Some(error);
                        Some(FAILED_FOR)
                    }
                };

                valid_for = match (valid_for, validity) {
                    (Some(one), Some(other)) => Some(Duration::min(one, other)),
                    (one, other) => one.or(other),
                };
                is_known |= last.is_some();

                let known = last.iter().flatten();
                endpoints.extend(
                    known.filter(|endpoint| names.insert(Arc::clone(&endpoint.name))).cloned(),
                );
            }

            endpoints.truncate(ENDPOINTS_MAX);
            match failure {
                Some(failure) if !is_known => Err(failure),
                _ => Ok(Found { endpoints, valid_for }),
            }
        })
    }
}
