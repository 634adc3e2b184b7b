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
//! | `certificate.rs` | the sidecar's certificate; `remote/renewal.rs` of the crate `membership` decides when it is renewed |
//! | `files.rs` | what outlasts a restart of the container |

mod admission;
mod certificate;
mod client;
mod files;
mod messages;
mod reviews;

pub use admission::Admission;
pub use certificate::PodIdentity;
pub use files::with_admin_token;
pub use messages::Denial;
pub use reviews::{ApiServer, FindApiServer};

use outrigger_command::failure::{Exit, Failure};
use outrigger_engine_raft::tls::enrolment::Signer;
use outrigger_server::{Host, backlog::NamespaceReview};
use outrigger_settings::pod;
use std::{io, sync::Arc};

/// The public value by which pods recognise the nodes that have `secret`, or the `previous` one.
///
/// # Errors
/// When the system has no random numbers.
pub fn store_root(secret: &str, previous: Option<&str>) -> io::Result<String> {
    // Nodes read their settings without the white space, such as the last line break of a Secret.
    let previous = previous.map(str::trim).filter(|secret| !secret.is_empty());
    Ok(pod::write_roots(Signer::new(secret.trim(), previous)?.node_roots()))
}

/// Makes `host` ask autoscalers for the token of a service account.
pub fn protect_backlog(host: &Host, find_api_server: FindApiServer) -> Result<(), Failure> {
    let reviews = reviews::Reviews::new(find_api_server, &host.world).map_err(|error| {
        Failure::new("OUTR-0001", Exit::Usage, "--private-backlog needs the Kubernetes API")
            .why(error)
            .help("give the pod a service account that may review tokens")
    })?;
    host.part::<Arc<dyn NamespaceReview>>().get_or_init(|| Arc::new(reviews));
    Ok(())
}
