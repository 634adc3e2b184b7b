//! How `outrigger topic tail` gets the messages of a topic: over the runtime's [socket for commands](crate::command_socket).
//!
//! On the upgraded connection one JSON line is the request; the responses are lines until one side hangs up.

use crate::Node;
use outrigger_events::tail;
use outrigger_kernel::BoxFuture;
use serde::{Deserialize, Serialize};
use std::{io, sync::Weak};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, BufReader},
    net::UnixStream,
};

pub use crate::command_socket::{Socket, open, socket};

/// The upgrade protocol of the connection.
pub const PROTOCOL: &str = "outrigger-topic-tail-1";
/// Maximum size of a request.
const REQUEST_BYTES_MAX: u64 = 64 * 1024;

/// A request for the stored and new messages of a topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TailRequest {
    /// The app whose components to use; the first app if absent.
    pub app: Option<String>,
    /// The broker.
    pub pubsub: String,
    /// The topic.
    pub topic: String,
}

/// Handles the request on `stream`.
pub fn serve(node: Weak<Node>, stream: UnixStream) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        if let Some(node) = node.upgrade() {
            // The other side may hang up at any time.
            drop(handle_request(stream, &node).await);
        }
    })
}

async fn handle_request(stream: UnixStream, node: &Node) -> io::Result<()> {
    let (read, mut write) = stream.into_split();
    let mut request = String::new();
    let mut read = BufReader::new(read.take(REQUEST_BYTES_MAX));
    read.read_line(&mut request).await?;

    let TailRequest { app, pubsub, topic } = match serde_json::from_str(&request) {
        Ok(request) => request,
        Err(error) => return tail::refuse(&mut write, &error.to_string()).await,
    };
    let Some(broker) = node.broker(app.as_deref(), &pubsub) else {
        return tail::refuse(&mut write, &format!("there is no broker called {pubsub}")).await;
    };
    if node.is_plugged(app.as_deref(), &pubsub) {
        // The tail would take events from the app, or leave a group behind that collects them for ever.
        let why = format!(
            "{pubsub} is served by another program, which has no temporary consumer groups; use the broker's own tools"
        );
        return tail::refuse(&mut write, &why).await;
    }

    let hung_up = async {
        let mut rest = [0; 64];
        while read.read(&mut rest).await.is_ok_and(|count| count > 0) {}
    };
    let group = tail::group_name(node.process_name(), &*node.world);
    tail::stream(&broker, &topic, &group, &mut write, hung_up).await
}
