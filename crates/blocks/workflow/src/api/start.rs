//! The route that starts an instance. [`super::http::StartWorkflow`] is the same, with the query of release 0.4.

use super::{http::start, messages::StartedWorkflow, parameters::StartParameters};
use outrigger_server::{http::answer::Json, routes};

routes! {
    /// Starts an instance of a workflow. The body is its input. The component in the path may have any name.
    StartWorkflow: App POST ["v1.0", "v1.0-beta1", "v1.0-alpha1"] "workflows/{component}/{name}/start" {
        headers: ["Idempotency-Key"],
        query: StartParameters,
        content: "application/json",
        answer: Json<StartedWorkflow, 202>,
        handler: start,
    }
}
