//! The settings of a Kubernetes pod that proves its identity with a token.

use crate::{Environment, Layers, data_dir, feed::FeedSettings, store::DataLocation};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use outrigger_command::failure::{Exit, Failure};
use outrigger_engine_raft::tls::enrolment;
use std::path::PathBuf;

pub use crate::catalogue::ROOT_VARIABLE;

/// The pod's files within the data folder.
pub const FOLDER: &str = "pod";
const ROOT_SEPARATOR: &str = ".";

/// How a pod gets its certificate from the nodes of the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PodSettings {
    /// The file with the token of the pod's service account.
    pub token_file: PathBuf,
    /// The addresses of the nodes.
    pub nodes: Vec<String>,
    /// The roots of the nodes when the pod was created.
    pub roots: Vec<Vec<u8>>,
    /// Knows the current roots.
    pub controller: Option<FeedSettings>,
    /// Where the pod keeps its certificate.
    pub folder: PathBuf,
}

impl PodSettings {
    pub(crate) fn read(
        layers: &Layers,
        data: &DataLocation,
        environment: &Environment,
    ) -> Result<Option<Self>, Failure> {
        let Some(roots) = layers.text("pod.store-root") else { return Ok(None) };
        let wrong = |what: &str| {
            Failure::new("OUTR-0001", Exit::Usage, what)
                .at(layers.origin("pod.store-root"))
                .help("let the controller inject the sidecar, and do not override its variables")
        };
        let (DataLocation::Host(host), Some(token_file)) = (data, layers.text("pod.token-file"))
        else {
            return Err(wrong("--store-root needs --store outrigger://NODES and --pod-token-file"));
        };
        if host.secret.is_some() {
            return Err(wrong("a runtime has either --store-root or --cluster-secret"));
        }

        Ok(Some(Self {
            token_file: token_file.into(),
            nodes: host.addresses.clone(),
            roots: read_roots(roots).ok_or_else(|| wrong("the root is incomplete or damaged"))?,
            controller: FeedSettings::read(layers)?,
            folder: data_dir::choose(layers.text("data.dir"), environment)?.join(FOLDER),
        }))
    }
}

/// Encodes root certificates as the value of [`ROOT_VARIABLE`].
pub fn write_roots(roots: &[Vec<u8>]) -> String {
    Vec::from_iter(roots.iter().map(|root| URL_SAFE_NO_PAD.encode(root))).join(ROOT_SEPARATOR)
}

/// The reverse of [`write_roots`]; `None` if `text` is damaged.
pub fn read_roots(text: &str) -> Option<Vec<Vec<u8>>> {
    let roots = text.trim().split(ROOT_SEPARATOR).map(|root| URL_SAFE_NO_PAD.decode(root).ok());
    roots.collect::<Option<Vec<_>>>().filter(|roots| enrolment::client(roots).is_ok())
}
