//! Kubernetes secrets as a secret store, accessed with the pod's service account or a kubeconfig file.

mod access;
mod api_server;

pub use api_server::ApiServer;

use crate::{ConnectorContext, json_service::path};
use access::Access;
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
    fn secrets_path(&self, metadata: &Metadata) -> Result<String, String> {
        let requested = metadata.get("namespace").filter(|name| !name.is_empty());
        let namespace = requested.or(self.namespace.as_ref()).ok_or(
            "no namespace is known: set defaultNamespace of the component, or the variable NAMESPACE",
        )?;
        let escaped = path(namespace).filter(|name| !name.contains('/'));
        let escaped = escaped.ok_or_else(|| format!("{namespace:?} is not a valid namespace"))?;
        Ok(format!("/api/v1/namespaces/{escaped}/secrets"))
    }

    async fn read<T: DeserializeOwned>(&self, target: &str) -> Result<Option<T>, String> {
        self.request(target).await.map_err(|why| format!("{why} {}", self.origin))
    }

    async fn request<T: DeserializeOwned>(&self, target: &str) -> Result<Option<T>, String> {
        let token = format!("Bearer {}", self.access.token()?);
        let (status, content) = self.access.service.get(target, (AUTHORIZATION, &token)).await?;
        let url = self.access.service.url();
        match status {
            StatusCode::OK => serde_json::from_slice(&content).map(Some).map_err(|error| {
                format!("the response of {url} is not a Kubernetes secret: {error}")
            }),
            StatusCode::NOT_FOUND => Ok(None),
            status => {
                let body: StatusBody = serde_json::from_slice(&content).unwrap_or_default();
                let remedy = match status {
                    StatusCode::FORBIDDEN => {
                        "; the service account needs a role that may get and list secrets"
                    }
                    _ => "",
                };
                Err(format!("Kubernetes at {url} answered {status}: {}{remedy}", body.message))
            }
        }
    }

    async fn get_one(&self, name: &str, metadata: &Metadata) -> Result<Secret, SecretError> {
        let not_found = || SecretError::NotFound(name.to_owned());
        let secrets_path = self.secrets_path(metadata).map_err(SecretError::Unreadable)?;
        let escaped = path(name).filter(|name| !name.contains('/') && !name.is_empty());
        let target = format!("{secrets_path}/{}", escaped.ok_or_else(not_found)?);
        let found = self.read::<SecretObject>(&target).await.map_err(SecretError::Unreadable)?;
        values(found.ok_or_else(not_found)?).map_err(SecretError::Unreadable)
    }

    async fn all(&self, metadata: &Metadata) -> Result<BTreeMap<String, Secret>, String> {
        let secrets_path = self.secrets_path(metadata)?;
        let mut all = BTreeMap::new();
        let mut next = String::new();
        loop {
            let target = format!("{secrets_path}?limit={PAGE}&continue={}", query_value(&next));
            let list = self.read::<SecretList>(&target).await?;
            let list = list.ok_or_else(|| format!("there is nothing at {secrets_path}"))?;
            for stored in list.items {
                all.insert(stored.metadata.name.clone(), values(stored)?);
            }
            if all.len() > SECRETS_MAX {
                return Err(format!("there are more than {SECRETS_MAX}; ask for secrets by name"));
            }
            next = list.metadata.next;
            if next.is_empty() {
                return Ok(all);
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
        Box::pin(async { self.all(metadata).await.map_err(SecretError::Unreadable) })
    }
}

/// The values of a secret as text; invalid UTF-8 becomes replacement characters, as in Dapr.
fn values(stored: SecretObject) -> Result<Secret, String> {
    let name = stored.metadata.name;
    let text = |(key, value): (String, String)| {
        let bytes = BASE64_STANDARD.decode(value);
        let bytes = bytes.map_err(|_| format!("{key} of the secret {name} is not base64"))?;
        Ok((key, String::from_utf8_lossy(&bytes).into_owned()))
    };
    stored.data.unwrap_or_default().into_iter().map(text).collect()
}
