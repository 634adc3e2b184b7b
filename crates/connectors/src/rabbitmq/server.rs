//! The two lazy connections of a component.
//!
//! During a memory or disk alarm the server stops reading from a connection that publishes. Consumers have a connection of their own,
//! because their acknowledgements are what ends the alarm. The library's own recovery is not used: a lost connection fails its
//! channels, and their owners open new ones.

use super::{
    access::Access,
    fault::{Fault, LocatedFault},
    options::time,
};
use crate::ConnectorContext;
use lapin::{Channel, Connection};
use outrigger_kernel::{Deadline, Mono, within};
use outrigger_resources::{Issue, Settings};
use std::{sync::Arc, time::Duration};
use tokio::sync::Mutex;

/// How long a failure to connect is reported without a new attempt.
const FAILURE_TTL: Duration = Duration::from_millis(100);
/// The timeout of a request. The declaration of a quorum queue includes an election.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// The server's default for `consumer_timeout`.
const CONSUMER_TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// A server or cluster.
pub(super) struct Server {
    pub(super) context: ConnectorContext,
    pub(super) access: Access,
    /// How long the server waits for an acknowledgement. It does not tell its clients.
    pub(super) consumer_timeout: Duration,
    publishing: Mutex<Link>,
    consuming: Mutex<Link>,
}

#[derive(Default)]
struct Link {
    connection: Option<Arc<Connection>>,
    /// The last failure to connect, and until when it counts.
    failure: Option<(Fault, Mono)>,
    next_node: usize,
}

impl Server {
    pub(super) fn open(
        settings: &Settings<'_>,
        context: &ConnectorContext,
    ) -> Result<Arc<Self>, Issue> {
        let server = Arc::new(Self {
            context: context.clone(),
            access: Access::read(settings, context)?,
            consumer_timeout: time(settings, "consumerTimeout")?
                .filter(|timeout| !timeout.is_zero())
                .unwrap_or(CONSUMER_TIMEOUT),
            publishing: Mutex::default(),
            consuming: Mutex::default(),
        });

        context.offer_ping(&server, |server| async move {
            let connection = server.connection(&server.consuming).await;
            connection.map(drop).map_err(|fault| server.locate(fault))
        });
        Ok(server)
    }

    /// The text of `fault`, with the component that it is about.
    pub(super) fn locate(&self, fault: Fault) -> LocatedFault {
        LocatedFault { fault, origin: self.context.origin() }
    }

    /// A new channel for anything but publishing. It is closed when its last clone is dropped.
    pub(super) async fn channel(&self) -> Result<Channel, Fault> {
        let connection = self.connection(&self.consuming).await?;
        self.request(connection.create_channel()).await
    }

    pub(super) async fn publishing_connection(&self) -> Result<Arc<Connection>, Fault> {
        self.connection(&self.publishing).await
    }

    /// A connection that nothing else uses, to the node of the consumers.
    pub(super) async fn spare_connection(&self) -> Result<Arc<Connection>, Fault> {
        self.connection(&self.consuming).await?;
        let count = self.access.nodes.len();
        let next_node = (self.consuming.lock().await.next_node + count - 1) % count;
        self.connection(&Mutex::new(Link { next_node, ..Link::default() })).await
    }

    /// Waits for the response to `request`, within a limit.
    pub(super) async fn request<T>(
        &self,
        request: impl Future<Output = lapin::Result<T>>,
    ) -> Result<T, Fault> {
        let world = &*self.context.world;
        let due = Deadline::after(world, REQUEST_TIMEOUT);
        Ok(within(world, due, Box::pin(request)).await.map_err(|_| Fault::Timeout)??)
    }

    async fn connection(&self, link: &Mutex<Link>) -> Result<Arc<Connection>, Fault> {
        let world = &*self.context.world;
        let mut link = link.lock().await;
        if let Some(connection) = &link.connection
            && connection.status().connected()
        {
            return Ok(Arc::clone(connection));
        }
        if let Some((fault, until)) = &link.failure
            && world.mono() < *until
        {
            return Err(fault.clone());
        }

        let nodes = &self.access.nodes;
        let mut fault = Fault::Timeout;
        for _ in nodes {
            let node = &nodes[link.next_node];
            // Before the attempt, so that callers with short deadlines get past a node that hangs.
            link.next_node = (link.next_node + 1) % nodes.len();
            match Box::pin(self.access.connect(node, world)).await {
                Ok(made) => return Ok(Arc::clone(link.connection.insert(Arc::new(made)))),
                Err(latest) => fault = latest,
            }
        }
        link.failure = Some((fault.clone(), world.mono().plus(FAILURE_TTL)));
        Err(fault)
    }
}
