//! What the admission webhooks share: the object under review, and the response.

use crate::{
    api::{ApiError, NAMESPACE},
    context::Context,
};
use outrigger_kubernetes::review;
use serde_json::{Value, json};

/// The decision on an object. By default it is admitted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Verdict {
    pub(crate) refusal: Option<String>,
    pub(crate) warnings: Vec<String>,
}

impl Verdict {
    /// The `response` of an `AdmissionReview`.
    pub(crate) fn into_response(self) -> Value {
        // Warnings become headers, and the API server drops those with control characters.
        let warnings: Vec<_> =
            self.warnings.iter().map(|text| text.replace(char::is_control, " ")).collect();
        let mut response = json!({ "allowed": self.refusal.is_none(), "warnings": warnings });
        if let Some(message) = self.refusal {
            response["status"] = json!({ "code": 400, "message": message });
        }
        response
    }
}

/// The object of an admission `request`, if its namespace is served.
pub(crate) async fn served_object(
    context: &Context,
    request: &Value,
) -> Result<Option<Value>, ApiError> {
    if !request["object"]["metadata"].is_object() {
        return Ok(None);
    }

    let name = request["namespace"].as_str().unwrap_or_default();
    // Not from the watch: the namespace may have been created or labelled a moment ago, and a pod is admitted only once.
    let namespace = context.api.get(NAMESPACE, "", name).await?;
    if !namespace
        .is_some_and(|namespace| review::is_served(&namespace, context.namespaces.has_dapr()))
    {
        return Ok(None);
    }
    let mut object = request["object"].clone();
    object["metadata"]["namespace"] = name.into();
    Ok(Some(object))
}
