//! Builds secret stores from their documents.

use super::SecretComponent;
use crate::{EnvSecrets, FileSecrets, SecretStore};
use outrigger_command::failure::Failure;
use outrigger_resources::{Component, Settings};
use outrigger_server::factory::{Assembly, Factory, Spec, Stage, file_of, unusable};
use std::{path::Path, sync::Arc};

/// The type of the secret store that reads variables.
pub const ENV_SECRETS: &str = "secretstores.local.env";

pub(crate) struct SecretFactory;

impl Factory for SecretFactory {
    fn types(&self) -> &'static [&'static str] {
        &["secretstores.*"]
    }

    fn stage(&self) -> Stage {
        Stage::Secrets
    }

    fn build(&self, assembly: &mut Assembly<'_>, spec: &Spec<'_>) -> Result<Vec<String>, Failure> {
        let runtime = assembly.runtime;
        let variables = runtime.variables(spec.component);
        let store = match open_local(spec.component, &spec.settings, runtime.folder(), variables)? {
            Some(store) => store,
            None => spec.connect()?,
        };
        let secrets = SecretComponent { name: spec.name.into(), store };
        assembly.built.insert(spec.name.to_owned(), Arc::new(secrets));
        Ok(Vec::new())
    }
}

/// Opens a secret store that is a file, or that has these `variables`; `None` for any other type.
///
/// # Errors
/// If its settings or its file cannot be used.
pub fn open_local(
    component: &Component,
    settings: &Settings<'_>,
    app_folder: &Path,
    variables: Vec<(String, String)>,
) -> Result<Option<Arc<dyn SecretStore>>, Failure> {
    Ok(Some(match component.type_name.as_str() {
        ENV_SECRETS => {
            Arc::new(EnvSecrets::new(variables, settings.text("prefix").unwrap_or_default()))
        }
        "secretstores.local.file" => {
            let path = file_of(app_folder, component, settings.required("secretsFile")?);
            let multi_valued = settings.switch("multiValued")?.unwrap_or_default();
            let separator = settings.text("nestedSeparator").unwrap_or(":");
            let opened = FileSecrets::open(&path, separator, multi_valued);
            Arc::new(opened.map_err(|error| unusable(component, &error.to_string()))?)
        }
        _ => return Ok(None),
    }))
}
