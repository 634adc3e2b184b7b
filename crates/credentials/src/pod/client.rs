//! A pod's requests to the nodes of its store, and to the controller for their roots.

use super::messages::{self, Denial, Outcome, Request, Response};
use bytes::Bytes;
use futures_util::{StreamExt, stream::FuturesUnordered};
use outrigger_engine_raft::tls::{HANDSHAKE_TIMEOUT, Resolve, SERVER_NAME, enrolment};
use outrigger_kernel::{Deadline, World, within};
use outrigger_kubernetes::{
    feed::{Client, FeedError},
    names::STORE_ROOT_PATH,
};
use outrigger_settings::{feed::FeedSettings, pod::read_roots};
use rustls::{AlertDescription, pki_types::ServerName};
use std::{collections::BTreeSet, io, sync::Arc, time::Duration};
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, client::TlsStream};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
const ROOTS_TIMEOUT: Duration = Duration::from_secs(3);
const ROOTS_BYTES_MAX: usize = 16 << 10;

/// The roots that the `controller` would give to a new pod.
pub(super) async fn current_roots(
    controller: &FeedSettings,
    world: &Arc<dyn World>,
) -> Result<Vec<Vec<u8>>, FeedError> {
    let client = Client::new(&controller.host, &controller.root, Arc::clone(world))?;
    let world = &**world;
    let asking = async {
        let address = (&*controller.host, controller.port);
        let (_upstream, mut lines) =
            client.open(address, STORE_ROOT_PATH, "", Bytes::new()).await?;
        lines.read_up_to::<String>(ROOTS_BYTES_MAX, world).await
    };
    let text = within(world, Deadline::after(world, ROOTS_TIMEOUT), Box::pin(asking)).await??;
    read_roots(&text).ok_or(FeedError::Malformed)
}

/// Sends `request` to one of `nodes` after the other, until one decides. A node must have one of `roots`.
pub(super) async fn ask(
    nodes: &[String],
    roots: &[Vec<u8>],
    request: &Request,
    resolve: Resolve,
    world: &dyn World,
) -> Result<Outcome, Denial> {
    let tls = TlsConnector::from(Arc::new(enrolment::client(roots).map_err(Denial::unavailable)?));
    let mut untried = BTreeSet::from_iter(nodes.iter().cloned());
    let mut reasons = BTreeSet::new();
    while let Some((node, mut stream)) =
        connect_any(&untried, &tls, resolve, &mut reasons, world).await
    {
        let exchange = async {
            messages::send(&mut *stream, request).await?;
            messages::receive::<Response>(&mut *stream).await
        };
        let response = within(world, Deadline::after(world, RESPONSE_TIMEOUT), exchange).await;
        let outcome = response.map_err(io::Error::other).flatten().map(|response| response.outcome);
        let reason = match outcome {
            Ok(Some(Outcome::Refused(why))) => return Err(Denial::Refused(why)),
            Ok(Some(Outcome::Unavailable(why))) => why,
            Ok(Some(outcome)) => return Ok(outcome),
            Ok(None) => format!("{node} gave a response that this release does not know"),
            Err(error) => explained(&node, &error),
        };
        reasons.insert(reason);
        untried.remove(&node);
    }
    Err(Denial::Unavailable(Vec::from_iter(reasons).join("; ")))
}

/// The first of `nodes` that accepts a connection. All are tried at once, since the old address of a moved node is silent.
async fn connect_any(
    nodes: &BTreeSet<String>,
    tls: &TlsConnector,
    resolve: Resolve,
    reasons: &mut BTreeSet<String>,
    world: &dyn World,
) -> Option<(String, Box<TlsStream<TcpStream>>)> {
    let deadline = Deadline::after(world, HANDSHAKE_TIMEOUT);
    let mut attempts = FuturesUnordered::new();
    for node in nodes {
        attempts.push(async move {
            (node, within(world, deadline, Box::pin(connect(node, tls, resolve, world))).await)
        });
    }

    loop {
        let (node, connected) = attempts.next().await?;
        match connected.map_err(io::Error::other).flatten() {
            Ok(stream) => return Some((node.clone(), stream)),
            Err(error) => reasons.insert(explained(node, &error)),
        };
    }
}

async fn connect(
    node: &str,
    tls: &TlsConnector,
    resolve: Resolve,
    world: &dyn World,
) -> io::Result<Box<TlsStream<TcpStream>>> {
    let addresses = resolve(node, world).await?;
    let stream = TcpStream::connect(&*addresses).await?;
    stream.set_nodelay(true)?;
    let name = ServerName::try_from(SERVER_NAME).map_err(io::Error::other)?;
    tls.connect(name, stream).await.map(Box::new)
}

fn explained(node: &str, error: &io::Error) -> String {
    match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(rustls::Error::AlertReceived(AlertDescription::NoApplicationProtocol)) => {
            format!("{node} is starting, or runs without --admit-pods")
        }
        Some(rustls::Error::InvalidCertificate(_)) => format!(
            "{node} has another secret than this pod expects, so check that the controller runs, and was restarted since the secret changed"
        ),
        _ => format!("{node}: {error}"),
    }
}
