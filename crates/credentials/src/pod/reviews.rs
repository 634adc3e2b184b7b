//! What a node asks the API server about a token. Nothing is cached, so a deleted pod or role counts at once.

use super::messages::Denial;
use outrigger_kernel::{BoxFuture, Deadline, World, within};
use outrigger_kubernetes::{
    names::DAPR_INJECTOR,
    review::{self, ACCESS_REVIEWS, OPERATOR_AUDIENCE, Refusal, ReviewedPod, TOKEN_REVIEWS},
};
use outrigger_server::backlog::NamespaceReview;
use serde_json::Value;
use std::{io, sync::Arc, time::Duration};
use tokio::sync::Semaphore;

/// The limits of concurrent reviews. They are separate, since any app can send its sidecar tokens to review.
const POD_REVIEWS_MAX: usize = 32;
const OPERATOR_REVIEWS_MAX: usize = 4;
const AUTOSCALER_REVIEWS_MAX: usize = 8;
/// Includes the wait for a turn.
const REVIEW_TIMEOUT: Duration = Duration::from_secs(8);
const WEBHOOKS: &str = "/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations";

/// A client of the Kubernetes API server.
pub trait ApiServer: Send + Sync {
    /// The object at `path`; `None` if there is none.
    fn get<'a>(&'a self, path: &'a str) -> BoxFuture<'a, io::Result<Option<Value>>>;

    /// Posts `object` to `path`, and returns the result.
    fn create<'a>(&'a self, path: &'a str, object: &'a Value) -> BoxFuture<'a, io::Result<Value>>;
}

/// Finds the API server of the Kubernetes cluster in which this process runs.
pub type FindApiServer = fn(&Arc<dyn World>) -> io::Result<Box<dyn ApiServer>>;

pub(super) struct Reviews {
    api: Box<dyn ApiServer>,
    pods: Semaphore,
    operators: Semaphore,
    autoscalers: Semaphore,
    world: Arc<dyn World>,
}

impl Reviews {
    pub(super) fn new(find_api_server: FindApiServer, world: &Arc<dyn World>) -> io::Result<Self> {
        Ok(Self {
            api: find_api_server(world)?,
            pods: Semaphore::new(POD_REVIEWS_MAX),
            operators: Semaphore::new(OPERATOR_REVIEWS_MAX),
            autoscalers: Semaphore::new(AUTOSCALER_REVIEWS_MAX),
            world: Arc::clone(world),
        })
    }

    /// The living pod of a served namespace that has `token`, and its app id.
    pub(super) async fn pod(&self, token: &str) -> Result<(ReviewedPod, String), Denial> {
        let reviewing = async {
            let response = self.create(TOKEN_REVIEWS, review::token_review(token)).await?;
            let pod = review::reviewed_pod(&response)?;
            let path = format!("/api/v1/namespaces/{}", pod.namespace);
            let object = self.get(&format!("{path}/pods/{}", pod.name)).await?;
            let app_id = pod.app_id(object.as_ref())?;
            let namespace = self.get(&path).await?.unwrap_or_default();
            let has_dapr = self.get(&format!("{WEBHOOKS}/{DAPR_INJECTOR}")).await?.is_some();
            if !review::is_served(&namespace, has_dapr) {
                return Err(Denial::from(Refusal::NotServed(pod.namespace)));
            }
            Ok((pod, app_id))
        };
        self.in_turn(&self.pods, Box::pin(reviewing)).await
    }

    /// The name of the user who has `token`, and is an operator of `namespace`.
    pub(super) async fn operator(&self, token: &str, namespace: String) -> Result<String, Denial> {
        let reviewing = async {
            let question = review::token_review_for(token, &[OPERATOR_AUDIENCE]);
            let mut response = self.create(TOKEN_REVIEWS, question).await?;
            if review::reviewed_user(&response).is_err() {
                // A person's token comes from an identity provider, and is meant for the API server.
                response = self.create(TOKEN_REVIEWS, review::token_review_for(token, &[])).await?;
            }

            let user = review::reviewed_user(&response)?;
            let verdict =
                self.create(ACCESS_REVIEWS, review::operator_review(user, &namespace)).await?;
            let user = user["username"].as_str().unwrap_or_default().to_owned();
            if verdict["status"]["allowed"] == true {
                return Ok(user);
            }
            Err(Denial::from(Refusal::NoOperator { user, namespace }))
        };
        self.in_turn(&self.operators, Box::pin(reviewing)).await
    }

    async fn in_turn<T: Send>(
        &self,
        turns: &Semaphore,
        reviewing: impl Future<Output = Result<T, Denial>> + Send,
    ) -> Result<T, Denial> {
        let waiting = async {
            let _turn = turns.acquire().await;
            reviewing.await
        };
        let done = within(&*self.world, Deadline::after(&*self.world, REVIEW_TIMEOUT), waiting);
        done.await.map_err(|_| api_failed(io::ErrorKind::TimedOut.into()))?
    }

    async fn get(&self, path: &str) -> Result<Option<Value>, Denial> {
        self.api.get(path).await.map_err(api_failed)
    }

    async fn create(&self, path: &str, object: Value) -> Result<Value, Denial> {
        self.api.create(path, &object).await.map_err(api_failed)
    }
}

impl NamespaceReview for Reviews {
    fn belongs_to<'a>(
        &'a self,
        token: &'a str,
        namespace: &'a str,
    ) -> BoxFuture<'a, io::Result<bool>> {
        Box::pin(async move {
            let reviewing = self.create(TOKEN_REVIEWS, review::token_review_for(token, &[]));
            let response =
                self.in_turn(&self.autoscalers, reviewing).await.map_err(io::Error::other)?;
            Ok(review::reviewed_user(&response).ok().and_then(review::namespace_of)
                == Some(namespace))
        })
    }
}

fn api_failed(error: io::Error) -> Denial {
    Denial::Unavailable(format!("the store cannot ask the API server: {error}"))
}
