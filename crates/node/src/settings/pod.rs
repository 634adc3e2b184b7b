//! The settings of a Kubernetes pod that proves its identity with a token, and of a node that admits such pods.

use super::{Environment, Layers, data_dir, feed::FeedSettings, node::DataLocation};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use outrigger_command::failure::{Exit, Failure};
use outrigger_engine_raft::tls::enrolment;
use outrigger_identity::HOST_TTL;
use std::{path::PathBuf, time::Duration};

pub(crate) const ROOT_VARIABLE: &str = "OUTRIGGER_STORE_ROOT";
/// The pod's files within the data folder.
pub(crate) const FOLDER: &str = "pod";
const ROOT_SEPARATOR: &str = ".";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PodSettings {
    pub(crate) token_file: PathBuf,
    pub(crate) nodes: Vec<String>,
    /// The roots of the nodes when the pod was created.
    pub(crate) roots: Vec<Vec<u8>>,
    /// Knows the current roots.
    pub(crate) controller: Option<FeedSettings>,
    pub(crate) folder: PathBuf,
}

impl PodSettings {
    pub(super) fn read(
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

pub(crate) fn write_roots(roots: &[Vec<u8>]) -> String {
    Vec::from_iter(roots.iter().map(|root| URL_SAFE_NO_PAD.encode(root))).join(ROOT_SEPARATOR)
}

pub(crate) fn read_roots(text: &str) -> Option<Vec<Vec<u8>>> {
    let roots = text.trim().split(ROOT_SEPARATOR).map(|root| URL_SAFE_NO_PAD.decode(root).ok());
    roots.collect::<Option<Vec<_>>>().filter(|roots| enrolment::client(roots).is_ok())
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AdmissionSettings {
    /// The namespace in which the nodes run.
    pub(crate) own_namespace: String,
    pub(crate) certificate_ttl: Duration,
}

impl AdmissionSettings {
    pub(super) fn read(layers: &Layers) -> Option<Self> {
        let (shortest, longest) = HOST_TTL;
        let ttl = layers.duration("identity.certificate-ttl").unwrap_or_default();
        layers.switch("cluster.admit-pods").then(|| Self {
            own_namespace: layers.owned("namespace").unwrap_or_default(),
            certificate_ttl: ttl.clamp(shortest, longest),
        })
    }
}
