//! The route that starts a rollout. [`super::http::StartRollout`] is the same without a query, as in release 0.4.

use super::{
    http::start,
    messages::{NewRollout, RolloutStatus},
};
use outrigger_server::{
    http::{answer::Json, query::Parameter},
    parameters, routes,
};

routes! {
    /// Starts the rollout of a version, before its instances are deployed. A repeat returns the one that runs.
    StartRollout: Admin POST ALPHA1 "rollouts/{app}" {
        query: StartQuery,
        json: NewRollout,
        answer: Json<RolloutStatus>,
        handler: start,
    }
}

parameters! {
    /// How a rollout is started.
    StartQuery {
        /// With `true`, the new version need not replay the open workflows.
        skip_workflow_check: Parameter<bool> = "skipWorkflowCheck",
    }
}
