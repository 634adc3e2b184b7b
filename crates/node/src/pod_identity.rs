//! Opens the node of a Kubernetes pod, whose [certificate](outrigger_credentials::pod) decides its namespace.

pub use outrigger_credentials::pod::{store_root, with_admin_token};

use crate::{Node, OnShutdown, home::Home};
use outrigger_command::{
    Environment,
    failure::{Exit, Failure},
};
use outrigger_credentials::pod::{Denial, PodIdentity};
use outrigger_kernel::{BoxFuture, World};
use outrigger_membership::locations::RESOLVE;
use outrigger_server::{Host, http::OperatorReview};
use outrigger_settings::node::NodeSettings;
use std::sync::Arc;

impl Node {
    /// As [`Node::open_in`]. If the settings are those of a pod, it first waits for the pod's certificate.
    ///
    /// # Errors
    /// When the store refuses the pod.
    pub fn open_enrolled<'a>(
        namespaces: &'a [&'a str],
        settings: NodeSettings,
        environment: Environment,
        world: Arc<dyn World>,
        on_shutdown: OnShutdown,
    ) -> BoxFuture<'a, Result<Arc<Self>, Failure>> {
        Box::pin(async move {
            let home = match &settings.pod {
                None => Home::new(namespaces),
                Some(pod) => {
                    Home::of_pod(PodIdentity::obtain(pod, RESOLVE, &world).await.map_err(failed)?)
                }
            };
            Ok(Self::open_at(home, settings, environment, world, on_shutdown))
        })
    }
}

impl Home {
    /// Tells `host` where its namespace stands, and in a pod, who its operators are.
    pub(crate) fn introduce(&self, host: &Host) {
        host.part().get_or_init(|| self.placement.subscribe());
        if let Some(pod) = &self.pod {
            host.part::<Arc<dyn OperatorReview>>().get_or_init(|| pod.clone());
        }
    }
}

fn failed(why: Denial) -> Failure {
    Failure::new("OUTR-0033", Exit::Failed, "this pod gets no certificate from its store")
        .why(why)
        .help("see docs/reference/kubernetes-identity.md")
}
