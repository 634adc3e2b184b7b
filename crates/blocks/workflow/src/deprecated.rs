//! Released names that speak of one [`Extension`].

use crate::{error::WorkflowError, extension::Extension, record::Instance, workflows::Workflows};
use outrigger_keyspace::StoreFault;
use std::collections::BTreeMap;
use tokio_util::sync::CancellationToken;

pub(crate) const SAGAS: Extension = Extension::new("sagas", "saga", WorkflowError::NotForSagas);

impl Workflows {
    /// The engine of the app's sagas.
    #[deprecated(note = "use `extension` with `outrigger_sagas::EXTENSION`")]
    #[must_use]
    pub fn sagas(&self) -> &Self {
        self.extension(SAGAS)
    }

    /// Says that the app may have instances of sagas.
    #[deprecated(note = "use `expect_instances` of the extension's engine")]
    pub fn expect_sagas(&self) {
        self.extension(SAGAS).expect_instances();
    }

    /// Has [`Workflows::start`] take these names for sagas.
    #[deprecated(note = "use `define` of the extension's engine")]
    pub fn set_sagas(&self, versions: BTreeMap<String, String>, stored: CancellationToken) {
        self.extension(SAGAS).define(versions, stored);
    }

    /// The name of this engine, as text.
    #[deprecated(note = "use `name`")]
    #[must_use]
    pub fn app(&self) -> &str {
        self.name()
    }

    /// The sagas that have a custom status and have not ended.
    ///
    /// # Errors
    /// When the store cannot be read.
    #[deprecated(note = "use `noted`")]
    pub async fn noted_sagas(
        &self,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Result<Vec<(String, String, Instance)>, StoreFault> {
        let noted = self.noted(SAGAS, |app| is_wanted(app)).await?;
        Ok(noted.into_iter().map(|(app, id, instance)| (app.into(), id, instance)).collect())
    }
}
