//! Address and credentials of the Kubernetes API: from the pod's service account, or from a kubeconfig file.

use crate::json_service::JsonService;
use base64::{Engine, prelude::BASE64_STANDARD};
use outrigger_calls::{BadTls, CallError, ClientTls};
use outrigger_kernel::World;
use serde::Deserialize;
use std::{
    env, fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

/// Where a pod's service account is mounted.
const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// The API server and the credentials for it.
pub(super) struct Access {
    pub(super) service: JsonService,
    token: BearerToken,
    /// The namespace of the pod or of the file.
    pub(super) namespace: Option<String>,
}

/// Why the address or the credentials cannot be read.
#[derive(Debug, thiserror::Error)]
pub(super) enum AccessError {
    #[error("this process is not in a pod, and there is no kubeconfig file")]
    NotConfigured,
    #[error("{} cannot be read: {error}", file.display())]
    Unreadable { file: PathBuf, error: io::Error },
    #[error("{} is not text", .0.display())]
    NotText(PathBuf),
    #[error("{0}")]
    PodAuthority(BadTls),
    #[error("{0}")]
    PodAddress(Box<CallError>),
    #[error("{}{flaw}", file.display())]
    Kubeconfig { file: PathBuf, flaw: Box<Flaw> },
}

/// What is wrong with a kubeconfig file, worded to follow its path.
#[derive(Debug, thiserror::Error)]
pub(super) enum Flaw {
    #[error(": {0}")]
    Syntax(Box<serde_saphyr::Error>),
    #[error(" has no context {0:?}")]
    NoContext(String),
    #[error(" has no cluster {0:?}")]
    NoCluster(String),
    #[error(" has data that is not base64")]
    NotBase64,
    #[error(": {0}")]
    Tls(BadTls),
    #[error(
        " has neither a token nor a certificate for the user {0:?}; programs that fetch one are not run"
    )]
    NoCredentials(String),
    #[error(": {0}")]
    Address(CallError),
}

enum BearerToken {
    Inline(String),
    /// Read on every use: the token is renewed every hour.
    File(PathBuf),
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Kubeconfig {
    #[serde(default)]
    current_context: String,
    #[serde(default)]
    contexts: Vec<ContextEntry>,
    #[serde(default)]
    clusters: Vec<ClusterEntry>,
    #[serde(default)]
    users: Vec<UserEntry>,
}

#[derive(Deserialize)]
struct ContextEntry {
    name: String,
    context: Context,
}

#[derive(Deserialize)]
struct Context {
    cluster: String,
    #[serde(default)]
    user: String,
    namespace: Option<String>,
}

#[derive(Deserialize)]
struct ClusterEntry {
    name: String,
    cluster: ClusterConfig,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct ClusterConfig {
    server: String,
    certificate_authority: Option<PathBuf>,
    certificate_authority_data: Option<String>,
    #[serde(default)]
    insecure_skip_tls_verify: bool,
    tls_server_name: Option<String>,
}

#[derive(Deserialize)]
struct UserEntry {
    name: String,
    user: User,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "kebab-case")]
struct User {
    token: Option<String>,
    #[serde(rename = "tokenFile")]
    token_file: Option<PathBuf>,
    client_certificate: Option<PathBuf>,
    client_certificate_data: Option<String>,
    client_key: Option<PathBuf>,
    client_key_data: Option<String>,
}

impl Access {
    /// Uses the kubeconfig `file`; without one, the pod's service account, or else the file that `kubectl` reads.
    pub(super) fn find(file: Option<&str>, world: &Arc<dyn World>) -> Result<Self, AccessError> {
        let variable = |name: &str| env::var(name).ok().filter(|value| !value.is_empty());
        let pod = variable("KUBERNETES_SERVICE_HOST").zip(variable("KUBERNETES_SERVICE_PORT"));
        if let (None, Some((host, port))) = (file, pod) {
            return Self::of_pod(&host, &port, Path::new(ACCOUNT), world);
        }
        let usual = || Some(format!("{}/.kube/config", variable("HOME")?));
        let file = file.map(ToOwned::to_owned).or_else(|| variable("KUBECONFIG")).or_else(usual);
        let file = file.ok_or(AccessError::NotConfigured)?;
        Self::of_file(Path::new(&file), world)
    }

    fn of_pod(
        host: &str,
        port: &str,
        account: &Path,
        world: &Arc<dyn World>,
    ) -> Result<Self, AccessError> {
        let host = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
        let roots = read(&account.join("ca.crt"))?;
        let tls =
            ClientTls::from_pem(Some(&roots), None, None).map_err(AccessError::PodAuthority)?;
        let service = JsonService::new(&format!("https://{host}:{port}"), Some(tls), world);
        let namespace = read(&account.join("namespace")).ok();
        let namespace = namespace.and_then(|text| String::from_utf8(text).ok());
        Ok(Self {
            service: service.map_err(|error| AccessError::PodAddress(Box::new(error)))?,
            token: BearerToken::File(account.join("token")),
            namespace: namespace.map(|text| text.trim().to_owned()),
        })
    }

    fn of_file(file: &Path, world: &Arc<dyn World>) -> Result<Self, AccessError> {
        let flawed = |flaw| AccessError::Kubeconfig { file: file.to_owned(), flaw: Box::new(flaw) };
        let options = serde_saphyr::options! { coerce_quoted_scalars: true };
        let config: Kubeconfig = serde_saphyr::from_str_with_options(&read_text(file)?, options)
            .map_err(|error| flawed(Flaw::Syntax(Box::new(error))))?;
        let current = config.current_context;
        let context = config.contexts.into_iter().find(|entry| entry.name == current);
        let context = context.ok_or_else(|| flawed(Flaw::NoContext(current)))?.context;
        let cluster = config.clusters.into_iter().find(|entry| entry.name == context.cluster);
        let cluster =
            cluster.ok_or_else(|| flawed(Flaw::NoCluster(context.cluster.clone())))?.cluster;
        let user = config.users.into_iter().find(|entry| entry.name == context.user);
        let user = user.map(|entry| entry.user).unwrap_or_default();
        let folder = file.parent().unwrap_or(Path::new(""));
        let pem = |path: Option<PathBuf>, data: Option<String>| match (data, path) {
            (Some(data), _) => {
                let decoded = BASE64_STANDARD.decode(data.trim());
                decoded.map(Some).map_err(|_| flawed(Flaw::NotBase64))
            }
            (None, Some(path)) => read(&folder.join(path)).map(Some),
            (None, None) => Ok(None),
        };

        let roots = pem(cluster.certificate_authority, cluster.certificate_authority_data)?;
        let certificate = pem(user.client_certificate, user.client_certificate_data)?;
        let key = pem(user.client_key, user.client_key_data)?;
        let peer = cluster.tls_server_name.as_deref();
        let tls = if cluster.insecure_skip_tls_verify {
            ClientTls::unchecked(peer)
        } else {
            let tls = ClientTls::from_pem(roots.as_deref(), certificate.as_deref(), key.as_deref());
            tls.and_then(|tls| peer.map_or(Ok(Arc::clone(&tls)), |peer| tls.with_server_name(peer)))
        };

        let tls = tls.map_err(|error| flawed(Flaw::Tls(error)))?;
        let token = match (user.token, user.token_file) {
            (Some(token), _) => BearerToken::Inline(token),
            (None, Some(file)) => BearerToken::File(folder.join(file)),
            (None, None) if certificate.is_some() => BearerToken::Inline(String::new()),
            (None, None) => return Err(flawed(Flaw::NoCredentials(context.user))),
        };
        let service = JsonService::new(&cluster.server, Some(tls), world);
        let service = service.map_err(|error| flawed(Flaw::Address(error)))?;
        Ok(Self { service, token, namespace: context.namespace })
    }

    /// The bearer token; empty with a client certificate.
    pub(super) fn token(&self) -> Result<String, AccessError> {
        match &self.token {
            BearerToken::Inline(token) => Ok(token.clone()),
            BearerToken::File(file) => Ok(read_text(file)?.trim().to_owned()),
        }
    }
}

fn read(file: &Path) -> Result<Vec<u8>, AccessError> {
    fs::read(file).map_err(|error| AccessError::Unreadable { file: file.to_owned(), error })
}

fn read_text(file: &Path) -> Result<String, AccessError> {
    String::from_utf8(read(file)?).map_err(|_| AccessError::NotText(file.to_owned()))
}
