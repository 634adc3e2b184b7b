//! Where a sidecar in Kubernetes gets its resources.

use crate::{Environment, Layers, read_environment};
use http::Uri;
use outrigger_command::failure::{Exit, Failure};
use outrigger_kubernetes::feed::{CONFIGURATIONS, FOLDER};
use std::path::PathBuf;

const CONTROLLER: &str = "kubernetes.controller";
const HTTPS_PORT: u16 = 443;

/// The controller, and what to ask it for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FeedSettings {
    /// The controller's host name.
    pub host: String,
    /// The controller's port.
    pub port: u16,
    /// The root of its certificate, in PEM format.
    pub root: String,
    /// The file with the token of the pod's service account.
    pub token_file: PathBuf,
    /// Where the resources are put.
    pub folder: PathBuf,
    /// The names of the app's Configurations.
    pub configurations: Vec<String>,
    /// Whether the app gets the secret store `kubernetes`.
    pub has_secret_store: bool,
}

impl FeedSettings {
    /// `None` if the resources come from files.
    pub(crate) fn read(layers: &Layers) -> Result<Option<Self>, Failure> {
        let Some(url) = layers.text(CONTROLLER) else { return Ok(None) };
        let wrong = |key: &str, what: &str| {
            Failure::new("OUTR-0001", Exit::Usage, what).at(layers.origin(key))
        };
        let url = url.parse::<Uri>().ok().filter(|url| url.scheme_str() == Some("https"));
        let url =
            url.ok_or_else(|| wrong(CONTROLLER, "the controller's address is no https URL"))?;
        if !layers.list("resources.paths").is_empty() {
            return Err(wrong(
                "resources.paths",
                "resources come from files or from the controller, not from both",
            ));
        }

        let configurations = layers.list("config.paths");
        if configurations.iter().any(|name| name.contains('/') || name.starts_with('.')) {
            return Err(wrong(
                "config.paths",
                "with the controller, this is the name of a Configuration, not a file",
            ));
        }

        let needed = |key: &str| {
            layers.owned(key).ok_or_else(|| {
                wrong(
                    CONTROLLER,
                    &format!("the controller cannot be used without the setting {key}"),
                )
            })
        };
        Ok(Some(Self {
            host: url.host().unwrap_or_default().to_owned(),
            port: url.port_u16().unwrap_or(HTTPS_PORT),
            root: needed("kubernetes.controller-root")?,
            token_file: needed("pod.token-file")?.into(),
            folder: FOLDER.into(),
            configurations,
            has_secret_store: !layers.switch("secrets.disable-builtin-k8s"),
        }))
    }

    /// What the injection has put into `environment`, if anything.
    pub fn of_pod(environment: &Environment) -> Option<Self> {
        let mut layers = Layers::default();
        read_environment(&mut layers, environment).ok()?;
        Self::read(&layers).ok()?
    }

    /// The files of the app's Configurations.
    pub fn configuration_files(&self) -> Vec<PathBuf> {
        self.configurations.iter().map(|name| self.folder.join(CONFIGURATIONS).join(name)).collect()
    }
}
