//! Who a Kubernetes token stands for: the questions to the API server, and what its responses prove.
//!
//! A field that is missing or has another type proves nothing.

use crate::names::{APP_ID_LABEL, AUDIENCE, ENABLED_LABEL, is_name};
use serde_json::{Value, json};

/// Where a `TokenReview` is posted.
pub const TOKEN_REVIEWS: &str = "/apis/authentication.k8s.io/v1/tokenreviews";
/// Where a `SubjectAccessReview` is posted.
pub const ACCESS_REVIEWS: &str = "/apis/authorization.k8s.io/v1/subjectaccessreviews";
/// The size limit of a token.
pub const TOKEN_BYTES_MAX: usize = 32 * 1024;
/// The audience of an operator's token that the API server itself does not accept, so that no sidecar can use it there.
pub const OPERATOR_AUDIENCE: &str = "outrigger-admin";

const SERVICE_ACCOUNT_PREFIX: &str = "system:serviceaccount:";
const POD_NAME: &str = "authentication.kubernetes.io/pod-name";
const POD_UID: &str = "authentication.kubernetes.io/pod-uid";

/// Why a token does not give what was asked for.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the messages explain the variants")]
pub enum Refusal {
    #[error("Kubernetes does not accept the token: {0}")]
    Unauthenticated(String),
    #[error("the token does not have the audience {AUDIENCE}")]
    OtherAudience,
    #[error("the token does not belong to a pod")]
    NoPod,
    #[error("the pod {0} was deleted or has ended")]
    PodGone(String),
    #[error("the pod {0} has no label {APP_ID_LABEL}")]
    NoAppId(String),
    #[error(
        "Outrigger does not serve the namespace {0}; run `kubectl label namespace {0} {ENABLED_LABEL}=true --overwrite`"
    )]
    NotServed(String),
    #[error("{user} needs the verb operate on sidecars.outrigger.dev in the namespace {namespace}")]
    NoOperator { user: String, namespace: String },
}

/// The pod that a token belongs to. Its names are safe to put into a URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReviewedPod {
    /// Its namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// Tells it from other pods that have had that name.
    pub uid: String,
}

impl ReviewedPod {
    /// Its app id. `pod` is the object that has its name now.
    ///
    /// # Errors
    /// If that is another pod, has ended, or has no app id. The API server accepts a token for some seconds after its pod is gone.
    pub fn app_id(&self, pod: Option<&Value>) -> Result<String, Refusal> {
        let pod = pod.unwrap_or(&Value::Null);
        let has_ended = matches!(pod["status"]["phase"].as_str(), Some("Succeeded" | "Failed"));
        if pod["metadata"]["uid"] != self.uid || has_ended {
            return Err(Refusal::PodGone(self.name.clone()));
        }
        match pod["metadata"]["labels"][APP_ID_LABEL].as_str() {
            None | Some("") => Err(Refusal::NoAppId(self.name.clone())),
            Some(app_id) => Ok(app_id.to_owned()),
        }
    }
}

/// The `TokenReview` for the token of a pod.
#[must_use]
pub fn token_review(token: &str) -> Value {
    token_review_for(token, &[AUDIENCE])
}

/// The `TokenReview` for a token with one of `audiences`, or without any for a token of the API server itself.
#[must_use]
pub fn token_review_for(token: &str, audiences: &[&str]) -> Value {
    json!({
        "apiVersion": "authentication.k8s.io/v1",
        "kind": "TokenReview",
        "spec": { "token": token, "audiences": audiences },
    })
}

/// The user in the `response` to a `TokenReview`.
///
/// # Errors
/// If the token is not valid.
pub fn reviewed_user(response: &Value) -> Result<&Value, Refusal> {
    let status = &response["status"];
    if status["authenticated"] == true {
        return Ok(&status["user"]);
    }
    Err(Refusal::Unauthenticated(status["error"].as_str().unwrap_or("it is not valid").to_owned()))
}

/// The pod in the `response` to a [`token_review`].
///
/// # Errors
/// If the token is not valid, is meant for another service, or is not bound to a pod.
pub fn reviewed_pod(response: &Value) -> Result<ReviewedPod, Refusal> {
    let user = reviewed_user(response)?;
    // An authenticator that knows nothing of audiences accepts a token without naming ours.
    let audiences = response["status"]["audiences"].as_array();
    if !audiences.is_some_and(|names| names.iter().any(|audience| audience == AUDIENCE)) {
        return Err(Refusal::OtherAudience);
    }
    pod_of(user).ok_or(Refusal::NoPod)
}

/// The namespace of a [reviewed user](reviewed_user), if it is a service account.
#[must_use]
pub fn namespace_of(user: &Value) -> Option<&str> {
    let account = user["username"].as_str()?.strip_prefix(SERVICE_ACCOUNT_PREFIX)?;
    let (namespace, _) = account.split_once(':')?;
    (is_name(namespace) && !namespace.contains('.')).then_some(namespace)
}

fn pod_of(user: &Value) -> Option<ReviewedPod> {
    let namespace = namespace_of(user)?;
    let name = user["extra"][POD_NAME][0].as_str()?;
    let uid = user["extra"][POD_UID][0].as_str()?;
    is_name(name).then(|| ReviewedPod {
        namespace: namespace.to_owned(),
        name: name.to_owned(),
        uid: uid.to_owned(),
    })
}

/// The `SubjectAccessReview` that asks whether a [reviewed user](reviewed_user) may use the admin routes of the sidecars in `namespace`.
#[must_use]
pub fn operator_review(user: &Value, namespace: &str) -> Value {
    json!({
        "apiVersion": "authorization.k8s.io/v1",
        "kind": "SubjectAccessReview",
        "spec": {
            "user": user["username"],
            "uid": user["uid"],
            "groups": user["groups"],
            "extra": user["extra"],
            "resourceAttributes": {
                "namespace": namespace,
                "group": "outrigger.dev",
                "resource": "sidecars",
                "verb": "operate",
            },
        },
    })
}

/// Whether Outrigger serves the pods and resources of the object `namespace`.
#[must_use]
pub fn is_served(namespace: &Value, has_dapr: bool) -> bool {
    let metadata = &namespace["metadata"];
    if matches!(metadata["name"].as_str(), None | Some("kube-system")) {
        return false;
    }
    metadata["labels"][ENABLED_LABEL].as_str().map_or(!has_dapr, |label| label == "true")
}

#[cfg(test)]
mod tests {
    use super::{ENABLED_LABEL, POD_NAME, POD_UID, Refusal, is_served, reviewed_pod};
    use serde_json::{Value, json};

    fn response() -> Value {
        let extra = json!({ POD_NAME: ["shop-1"], POD_UID: ["7"] });
        let user = json!({ "username": "system:serviceaccount:live:default", "extra": extra });
        json!({ "status": { "authenticated": true, "audiences": ["outrigger"], "user": user } })
    }

    #[test]
    fn only_a_token_of_a_pod_with_our_audience_names_a_pod() {
        assert_eq!(reviewed_pod(&response()).unwrap().namespace, "live");
        for (field, value) in [
            ("/status/authenticated", Value::Null),
            ("/status/audiences", Value::Null),
            ("/status/audiences/0", json!("vault")),
            ("/status/user/username", json!("live:default")),
            ("/status/user/username", json!("system:serviceaccount:default.pods:x")),
            ("/status/user/extra", Value::Null),
            ("/status/user/extra", json!({ POD_NAME: ["../x"], POD_UID: ["7"] })),
        ] {
            let mut response = response();
            *response.pointer_mut(field).unwrap() = value;
            assert!(reviewed_pod(&response).is_err(), "{response}");
        }
    }

    #[test]
    fn the_app_id_comes_from_the_same_pod_while_it_lives() {
        let reviewed = reviewed_pod(&response()).unwrap();
        let app_id = |uid: &str, phase: &str, label: &str| {
            let metadata = json!({ "uid": uid, "labels": { "dapr.io/app-id": label } });
            reviewed.app_id(Some(&json!({ "metadata": metadata, "status": { "phase": phase } })))
        };
        let gone = Err(Refusal::PodGone("shop-1".to_owned()));
        assert_eq!(app_id("7", "Pending", "shop").unwrap(), "shop");
        assert_eq!(app_id("8", "Running", "shop"), gone);
        assert_eq!(app_id("7", "Succeeded", "shop"), gone);
        assert_eq!(reviewed.app_id(None), gone);
        assert!(matches!(app_id("7", "Running", ""), Err(Refusal::NoAppId(_))));
    }

    #[test]
    fn beside_dapr_only_labelled_namespaces_are_served() {
        for (name, label, expected) in [
            ("live", None, [true, false]),
            ("live", Some("true"), [true, true]),
            ("live", Some("false"), [false, false]),
            ("kube-system", Some("true"), [false, false]),
        ] {
            let object =
                json!({ "metadata": { "name": name, "labels": { ENABLED_LABEL: label } } });
            assert_eq!([false, true].map(|has_dapr| is_served(&object, has_dapr)), expected);
        }
        assert!(!is_served(&Value::Null, false));
    }
}
