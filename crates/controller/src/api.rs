//! Requests to the API server. Objects are JSON, so fields that this release does not know are kept.

use crate::object::{self, Object};
use http::{Method, Request, header::CONTENT_TYPE};
use kube::api::ObjectList;
use outrigger_kernel::{BoxFuture, Deadline, World, within};
use outrigger_kubernetes::names::MANAGER;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};
use std::{sync::Arc, time::Duration};

pub(crate) const POD: Kind = Kind::new("", "v1", "Pod", "pods");

pub(crate) const MUTATING_WEBHOOKS: Kind = Kind::new(
    ADMISSION_GROUP,
    "v1",
    "MutatingWebhookConfiguration",
    "mutatingwebhookconfigurations",
);
pub(crate) const ADMISSION_GROUP: &str = "admissionregistration.k8s.io";

pub(crate) const WORKLOADS: [Kind; 3] = [
    DEPLOYMENT,
    Kind::new("apps", "v1", "StatefulSet", "statefulsets"),
    Kind::new("argoproj.io", "v1alpha1", "Rollout", "rollouts"),
];

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Longer than a watch lasts, so that only a dead connection is silent for this long.
const READ_TIMEOUT: Duration = Duration::from_secs(75);

const JSON: &str = "application/json";
const MERGE_PATCH: &str = "application/merge-patch+json";
/// Names come from users' resources, and must not be able to leave their segment of a path.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.');

/// The kind `Namespace`.
pub const NAMESPACE: Kind = Kind::new("", "v1", "Namespace", "namespaces");
/// The kind `Secret`.
pub const SECRET: Kind = Kind::new("", "v1", "Secret", "secrets");
pub(crate) const SERVICE: Kind = Kind::new("", "v1", "Service", "services");
/// The kind `Deployment`.
pub const DEPLOYMENT: Kind = Kind::new("apps", "v1", "Deployment", "deployments");

/// A kind of object, in one version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Kind {
    /// The API group; empty for the core group.
    pub group: &'static str,
    /// The version, such as `v1`.
    pub version: &'static str,
    /// The name, as in an object's field `kind`.
    pub name: &'static str,
    /// The name in paths.
    pub plural: &'static str,
}

impl Kind {
    /// A kind with these fields.
    #[must_use]
    pub const fn new(
        group: &'static str,
        version: &'static str,
        name: &'static str,
        plural: &'static str,
    ) -> Self {
        Self { group, version, name, plural }
    }

    /// The value of an object's field `apiVersion`.
    #[must_use]
    pub fn api_version(self) -> String {
        match self.group {
            "" => self.version.to_owned(),
            group => format!("{group}/{}", self.version),
        }
    }

    /// Sets `apiVersion` and `kind`, which the items of a list lack.
    pub(crate) fn mark(self, object: &mut Value) {
        object["apiVersion"] = self.api_version().into();
        object["kind"] = self.name.into();
    }

    fn collection(self, namespace: &str) -> String {
        let root = if self.group.is_empty() { "api" } else { "apis" };
        let scope = match namespace {
            "" => String::new(),
            _ => format!("/namespaces/{}", utf8_percent_encode(namespace, ESCAPED)),
        };
        format!("/{root}/{}{scope}/{}", self.api_version(), self.plural)
    }

    fn path(self, namespace: &str, name: &str) -> String {
        format!("{}/{}", self.collection(namespace), utf8_percent_encode(name, ESCAPED))
    }
}

/// Why a request to the API server failed.
#[derive(Debug, thiserror::Error)]
pub enum ApiError {
    /// There is neither a service account nor a usable kubeconfig.
    #[error("no Kubernetes cluster is configured: {0}")]
    NotConfigured(String),
    /// The API server responded with an error.
    #[error("{message}")]
    Refused {
        /// The HTTP status.
        code: u16,
        /// The server's explanation.
        message: String,
    },
    /// There was no usable response.
    #[error("the API server is unreachable: {0}")]
    Unreachable(Box<kube::Error>),
    /// There was no response in time.
    #[error("the API server did not respond within {REQUEST_TIMEOUT:?}")]
    Timeout,
}

impl ApiError {
    /// Whether the object, its kind or the subresource does not exist.
    #[must_use]
    pub fn is_not_found(&self) -> bool {
        matches!(self, Self::Refused { code: 404, .. })
    }

    /// Whether the object exists already, or has changed since it was read.
    #[must_use]
    pub fn is_conflict(&self) -> bool {
        matches!(self, Self::Refused { code: 409, .. })
    }
}

impl From<kube::Error> for ApiError {
    fn from(error: kube::Error) -> Self {
        match error {
            kube::Error::Api(status) => {
                Self::Refused { code: status.code, message: status.message }
            }
            other => Self::Unreachable(Box::new(other)),
        }
    }
}

/// A client of the API server. An empty namespace means the whole cluster.
#[derive(Clone)]
pub struct Api {
    pub(crate) client: kube::Client,
    pub(crate) world: Arc<dyn World>,
}

impl Api {
    /// A client with the user's kubeconfig, or else with the pod's service account.
    pub fn connect(world: Arc<dyn World>) -> BoxFuture<'static, Result<Self, ApiError>> {
        Box::pin(async move {
            // `kube` uses the provider of the process. An error means that there is one already.
            drop(rustls::crypto::aws_lc_rs::default_provider().install_default());
            let config = kube::Config::infer().await;
            let mut config = config.map_err(|error| ApiError::NotConfigured(error.to_string()))?;
            config.connect_timeout = Some(CONNECT_TIMEOUT);
            config.read_timeout = Some(READ_TIMEOUT);
            // Callers retry, with what they know by then.
            config.default_retry = false;
            Ok(Self { client: config.try_into()?, world })
        })
    }

    /// The object, if it exists.
    pub async fn get(
        &self,
        kind: Kind,
        namespace: &str,
        name: &str,
    ) -> Result<Option<Value>, ApiError> {
        // These would address the collection or its parent.
        if matches!(name, "" | "." | "..") {
            return Ok(None);
        }
        found(self.send(Method::GET, kind.path(namespace, name), None).await)
    }

    /// All objects of a kind; none if the kind is not installed.
    pub async fn list(&self, kind: Kind, namespace: &str) -> Result<Vec<Value>, ApiError> {
        let text = found(self.send_for_text(Method::GET, kind.collection(namespace), None).await)?;
        let Some(text) = text else { return Ok(Vec::new()) };
        let list: ObjectList<Object> =
            serde_json::from_str(&text).map_err(kube::Error::SerdeError)?;
        let mut objects: Vec<_> = list.items.iter().map(|object| json!(object)).collect();
        objects.iter_mut().for_each(|object| kind.mark(object));
        Ok(objects)
    }

    pub(crate) async fn create(&self, kind: Kind, object: &Value) -> Result<Value, ApiError> {
        let path = managed(&kind.collection(namespace(object)));
        self.send(Method::POST, path, Some((JSON, object))).await
    }

    /// Fails with a conflict unless the object still has the `resourceVersion` of `object`.
    pub(crate) async fn replace(&self, kind: Kind, object: &Value) -> Result<Value, ApiError> {
        let path = managed(&kind.path(namespace(object), name(object)));
        self.send(Method::PUT, path, Some((JSON, object))).await
    }

    pub(crate) async fn merge(
        &self,
        kind: Kind,
        namespace: &str,
        name: &str,
        patch: &Value,
    ) -> Result<Value, ApiError> {
        let path = managed(&kind.path(namespace, name));
        self.send(Method::PATCH, path, Some((MERGE_PATCH, patch))).await
    }

    pub(crate) async fn merge_status(
        &self,
        kind: Kind,
        namespace: &str,
        name: &str,
        patch: &Value,
    ) -> Result<Value, ApiError> {
        let path = managed(&format!("{}/status", kind.path(namespace, name)));
        self.send(Method::PATCH, path, Some((MERGE_PATCH, patch))).await
    }

    /// Deletes `object`, but not a later object of the same name.
    pub(crate) async fn delete(&self, kind: Kind, object: &Value) -> Result<(), ApiError> {
        let options = json!({ "preconditions": { "uid": object["metadata"]["uid"] } });
        let path = kind.path(namespace(object), name(object));
        found(self.send(Method::DELETE, path, Some((JSON, &options))).await).map(drop)
    }

    async fn send(
        &self,
        method: Method,
        path: String,
        body: Option<(&str, &Value)>,
    ) -> Result<Value, ApiError> {
        let text = self.send_for_text(method, path, body).await?;
        Ok(object::read(&text).map_err(kube::Error::SerdeError)?)
    }

    fn send_for_text(
        &self,
        method: Method,
        path: String,
        body: Option<(&str, &Value)>,
    ) -> BoxFuture<'_, Result<String, ApiError>> {
        let request = Request::builder().method(method).uri(path);
        let request = match body {
            Some((media_type, body)) => {
                request.header(CONTENT_TYPE, media_type).body(body.to_string().into_bytes())
            }
            None => request.body(Vec::new()),
        };
        Box::pin(async move {
            let response = self.client.request_text(request.map_err(kube::Error::HttpError)?);
            let deadline = Deadline::after(&*self.world, REQUEST_TIMEOUT);
            Ok(within(&*self.world, deadline, response).await.map_err(|_| ApiError::Timeout)??)
        })
    }
}

fn managed(path: &str) -> String {
    format!("{path}?fieldManager={MANAGER}")
}

fn found<T>(response: Result<T, ApiError>) -> Result<Option<T>, ApiError> {
    match response {
        Err(error) if error.is_not_found() => Ok(None),
        other => other.map(Some),
    }
}

/// The name of an object.
#[must_use]
pub fn name(object: &Value) -> &str {
    object["metadata"]["name"].as_str().unwrap_or_default()
}

/// The namespace of an object; empty if it has none.
#[must_use]
pub fn namespace(object: &Value) -> &str {
    object["metadata"]["namespace"].as_str().unwrap_or_default()
}

/// The items of an array; none for any other value.
#[must_use]
pub fn items(array: &Value) -> &[Value] {
    array.as_array().map_or(&[], Vec::as_slice)
}

/// Empty unless `value` is an object.
pub(crate) fn members(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

/// A copy of `object` with only those of `fields` that it has.
pub(crate) fn pick(object: &Value, fields: &[&str]) -> Value {
    let picked = members(object).filter(|(name, _)| fields.contains(&name.as_str()));
    picked.map(|(name, value)| (name.clone(), value.clone())).collect()
}

/// An entry of `ownerReferences`. Kubernetes deletes an object when all its owners are gone.
pub(crate) fn owner_reference(owner: &Value) -> Value {
    json!({
        "apiVersion": owner["apiVersion"],
        "kind": owner["kind"],
        "name": name(owner),
        "uid": owner["metadata"]["uid"],
    })
}

#[cfg(test)]
mod tests {
    use super::{DEPLOYMENT, SECRET};

    #[test]
    fn a_name_stays_in_its_segment_of_the_path() {
        assert_eq!(SECRET.path("shop", "../a?b"), "/api/v1/namespaces/shop/secrets/..%2Fa%3Fb");
        assert_eq!(DEPLOYMENT.collection(""), "/apis/apps/v1/deployments");
    }
}
