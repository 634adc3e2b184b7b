//! Kubernetes secrets as a secret store, accessed with the pod's service account or a kubeconfig file.

mod access;
mod api_server;

pub use api_server::ApiServer;

use crate::{
    ConnectorContext,
    json_service::{ServiceError, path},
};
use access::{Access, AccessError};
use base64::{Engine, prelude::BASE64_STANDARD};
use http::{StatusCode, header::AUTHORIZATION};
use outrigger_kernel::BoxFuture;
use outrigger_resources::{Issue, Settings, spellings::url::query_value};
use outrigger_secrets::{Metadata, Secret, SecretError, SecretStore};
use serde::{Deserialize, de::DeserializeOwned};
use std::collections::BTreeMap;

/// Page size when secrets are listed.
const PAGE: usize = 500;
/// Maximum number of secrets listed in one namespace.
const SECRETS_MAX: usize = 10_000;

/// A secret store in Kubernetes.
pub(crate) struct KubernetesSecrets {
    access: Access,
    origin: String,
    namespace: Option<String>,
}

/// Why secrets cannot be read.
#[derive(Debug, thiserror::Error)]
enum ReadError {
    #[error(
        "no namespace is known: set defaultNamespace of the component, or the variable NAMESPACE"
    )]
    NoNamespace,
    #[error("{0:?} is not a valid namespace")]
    InvalidNamespace(String),
    #[error("{error} {origin}")]
    Request { error: RequestError, origin: String },
    #[error("there is nothing at {0}")]
    NoList(String),
    #[error("there are more than {SECRETS_MAX}; ask for secrets by name")]
    TooMany,
    #[error("{key} of the secret {name} is not base64")]
    NotBase64 { key: String, name: String },
}

impl From<ReadError> for SecretError {
    fn from(error: ReadError) -> Self {
        Self::Unreadable(error.to_string())
    }
}

/// Why a request to the API server has failed.
#[derive(Debug, thiserror::Error)]
enum RequestError {
    #[error(transparent)]
    Access(#[from] AccessError),
    #[error(transparent)]
    Service(#[from] ServiceError),
    #[error("the response of {url} is not a Kubernetes secret: {error}")]
    Malformed { url: String, error: serde_json::Error },
    #[error("Kubernetes at {url} answered {status}: {message}{}", remedy(*.status))]
    Refused { url: String, status: StatusCode, message: String },
}

/// The remedy for a refusal, to follow its text; empty if none is known.
fn remedy(status: StatusCode) -> &'static str {
    match status {
        StatusCode::FORBIDDEN => "; the service account needs a role that may get and list secrets",
        _ => "",
    }
}

#[derive(Deserialize)]
struct SecretObject {
    metadata: ObjectMeta,
    #[serde(default)]
    data: Option<BTreeMap<String, String>>,
}

#[derive(Deserialize)]
struct ObjectMeta {
    #[serde(default)]
    name: String,
}

#[derive(Deserialize)]
struct SecretList {
    #[serde(default)]
    metadata: ListMeta,
    items: Vec<SecretObject>,
}

#[derive(Default, Deserialize)]
struct ListMeta {
    #[serde(default, rename = "continue")]
    next: String,
}

#[derive(Default, Deserialize)]
struct StatusBody {
    #[serde(default)]
    message: String,
}

impl KubernetesSecrets {
    pub(crate) fn open(settings: &Settings<'_>, context: &ConnectorContext) -> Result<Self, Issue> {
        let file = settings.text("kubeconfigPath");
        let access = Access::find(file, &context.world);
        let access = access.map_err(|reason| {
            settings.malformed("kubeconfigPath", &format!("a file that names a cluster: {reason}"))
        })?;
        // The variable overrides the setting, as in Dapr.
        let namespace = std::env::var("NAMESPACE").ok().filter(|name| !name.is_empty());
        let namespace =
            namespace.or_else(|| settings.text("defaultNamespace").map(ToOwned::to_owned));
        let namespace = namespace.or_else(|| access.namespace.clone());
        Ok(Self { origin: context.origin(), access, namespace })
    }

    /// The API path of the secrets in the namespace that `metadata` selects.
    fn secrets_path(&self, metadata: &Metadata) -> Result<String, ReadError> {
        let requested = metadata.get("namespace").filter(|name| !name.is_empty());
        let namespace = requested.or(self.namespace.as_ref()).ok_or(ReadError::NoNamespace)?;
        let escaped = path(namespace).filter(|name| !name.contains('/'));
        let escaped = escaped.ok_or_else(|| ReadError::InvalidNamespace(namespace.clone()))?;
        Ok(format!("/api/v1/namespaces/{escaped}/secrets"))
    }

    async fn read<T: DeserializeOwned>(&self, target: &str) -> Result<Option<T>, ReadError> {
        let object = self.request(target).await;
        object.map_err(|error| ReadError::Request { error, origin: self.origin.clone() })
    }

    async fn request<T: DeserializeOwned>(&self, target: &str) -> Result<Option<T>, RequestError> {
        let token = format!("Bearer {}", self.access.token()?);
        let (status, content) = self.access.service.get(target, (AUTHORIZATION, &token)).await?;
        let url = self.access.service.url();
        match status {
            StatusCode::OK => serde_json::from_slice(&content)
                .map(Some)
                .map_err(|error| RequestError::Malformed { url: url.to_owned(), error }),
            StatusCode::NOT_FOUND => Ok(None),
            status => {
                let body: StatusBody = serde_json::from_slice(&content).unwrap_or_default();
                Err(RequestError::Refused { url: url.to_owned(), status, message: body.message })
            }
        }
    }

    async fn get_one(&self, name: &str, metadata: &Metadata) -> Result<Secret, SecretError> {
        let not_found = || SecretError::NotFound(name.to_owned());
        let secrets_path = self.secrets_path(metadata)?;
        let escaped = path(name).filter(|name| !name.contains('/') && !name.is_empty());
        let target = format!("{secrets_path}/{}", escaped.ok_or_else(not_found)?);
        let stored = self.read::<SecretObject>(&target).await?;
        Ok(values(stored.ok_or_else(not_found)?)?)
    }

    async fn all(&self, metadata: &Metadata) -> Result<BTreeMap<String, Secret>, ReadError> {
        let secrets_path = self.secrets_path(metadata)?;
        let mut secrets = BTreeMap::new();
        let mut next = String::new();
        loop {
            let target = format!("{secrets_path}?limit={PAGE}&continue={}", query_value(&next));
            let list = self.read::<SecretList>(&target).await?;
            let list = list.ok_or_else(|| ReadError::NoList(secrets_path.clone()))?;
            for stored in list.items {
                secrets.insert(stored.metadata.name.clone(), values(stored)?);
            }

            if secrets.len() > SECRETS_MAX {
                return Err(ReadError::TooMany);
            }
            next = list.metadata.next;
            if next.is_empty() {
                return Ok(secrets);
            }
        }
    }
}

impl SecretStore for KubernetesSecrets {
    fn get<'a>(
        &'a self,
        name: &'a str,
        metadata: &'a Metadata,
    ) -> BoxFuture<'a, Result<Secret, SecretError>> {
        Box::pin(self.get_one(name, metadata))
    }

    fn bulk<'a>(
        &'a self,
        metadata: &'a Metadata,
    ) -> BoxFuture<'a, Result<BTreeMap<String, Secret>, SecretError>> {
        Box::pin(async { self.all(metadata).await.map_err(SecretError::from) })
    }
}

/// The values of a secret as text; invalid UTF-8 becomes replacement characters, as in Dapr.
fn values(stored: SecretObject) -> Result<Secret, ReadError> {
    let name = stored.metadata.name;
    let text = |(key, value): (String, String)| {
        let Ok(bytes) = BASE64_STANDARD.decode(value) else {
            return Err(ReadError::NotBase64 { key, name: name.clone() });
        };
        Ok((key, String::from_utf8_lossy(&bytes).into_owned()))
    };
    stored.data.unwrap_or_default().into_iter().map(text).collect()
}
