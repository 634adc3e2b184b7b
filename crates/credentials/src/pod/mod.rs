//! The identity of a Kubernetes pod: its service account token buys a certificate that is bound to its namespace.
//!
//! ```text
//!   sidecar --token, certificate request--> node --TokenReview, Pod, Namespace--> API server
//!           <--certificate, roots----------- `-- isolates the namespace at its first pod
//! ```
//!
//! From then on the sidecar is a bound host like any other.
//!
//! | file | what |
//! |---|---|
//! | `messages.rs` | what sidecar and node say to each other |
//! | `admission.rs`, `reviews.rs` | the node's side, and its questions to the API server |
//! | `client.rs` | the sidecar's requests |
//! | `certificate.rs` | the sidecar's certificate; `peers/remote/renewal.rs` decides when it is renewed |
//! | `files.rs` | what outlasts a restart of the container |

mod admission;
mod certificate;
mod client;
mod files;
mod messages;
mod reviews;

pub(crate) use admission::Admission;
pub(crate) use certificate::PodIdentity;
pub use files::with_admin_token;

use crate::{
    Node, OnShutdown,
    home::Home,
    settings::{node::NodeSettings, pod},
};
use outrigger_command::{
    Environment,
    failure::{Exit, Failure},
};
use outrigger_engine_raft::tls::enrolment::Signer;
use outrigger_kernel::{BoxFuture, World};
use outrigger_server::{Host, backlog::NamespaceReview, http::OperatorReview};
use std::{io, sync::Arc};

/// The public value by which pods recognise the nodes that have `secret`, or the `previous` one.
///
/// # Errors
/// When the system has no random numbers.
pub fn store_root(secret: &str, previous: Option<&str>) -> io::Result<String> {
    // Nodes read their settings without the white space, such as the last line break of a Secret.
    let previous = previous.map(str::trim).filter(|it| !it.is_empty());
    Ok(pod::write_roots(Signer::new(secret.trim(), previous)?.node_roots()))
}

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
                Some(pod) => Home::of_pod(PodIdentity::obtain(pod, &world).await.map_err(failed)?),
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

/// Makes `host` ask autoscalers for the token of a service account.
pub(crate) fn protect_backlog(host: &Host) -> Result<(), Failure> {
    let reviews = reviews::Reviews::new(&host.world).map_err(|error| {
        Failure::new("OUTR-0001", Exit::Usage, "--private-backlog needs the Kubernetes API")
            .why(error)
            .help("give the pod a service account that may review tokens")
    })?;
    host.part::<Arc<dyn NamespaceReview>>().get_or_init(|| Arc::new(reviews));
    Ok(())
}

fn failed(why: messages::Denial) -> Failure {
    Failure::new("OUTR-0033", Exit::Failed, "this pod gets no certificate from its store")
        .why(why)
        .help("see docs/reference/kubernetes-identity.md")
}
