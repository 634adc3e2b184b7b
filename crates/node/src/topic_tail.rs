//! The runtime's command socket, through which `topic tail` streams the messages of a topic.
//!
//! It goes over the HTTP socket for other processes, by a link beside the file that announces the runtime; a runtime that
//! shares no data folder listens there itself. On the upgraded connection one JSON line is the request; the responses are
//! lines until one side hangs up.

use crate::Node;
use outrigger_events::{
    AnyBroker, Batch, Broker, Consumer, Delivery, SubscribeOptions, TAIL_GROUP, Verdict,
};
use outrigger_kernel::BoxFuture;
use outrigger_membership::peers::{PeerProcesses, serve_commands};
use outrigger_resources::json::Json;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::{
    fmt::Display,
    io,
    os::unix::fs::{PermissionsExt, symlink},
    path::{Path, PathBuf},
    sync::{Arc, Weak},
    time::Duration,
};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::{UnixListener, UnixStream, unix::OwnedWriteHalf},
    sync::mpsc,
};
use tokio_util::sync::{CancellationToken, DropGuard};

/// The upgrade protocol of the connection.
pub const PROTOCOL: &str = "outrigger-topic-tail-1";
/// Maximum size of a request.
const REQUEST_BYTES_MAX: u64 = 64 * 1024;
/// Messages read ahead of a slow terminal.
const AHEAD: u32 = 64;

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

/// The path of the command socket of process `pid`.
pub fn socket(folder: &Path, pid: i32) -> PathBuf {
    folder.join(format!("{pid}.sock"))
}

/// The command socket; its file is removed when dropped.
#[derive(Debug)]
pub struct Socket {
    path: PathBuf,
    _stop: DropGuard,
}

impl Drop for Socket {
    fn drop(&mut self) {
        drop(std::fs::remove_file(&self.path));
    }
}

/// Opens the command socket at `path`.
///
/// # Errors
/// When the socket cannot be created. Only `topic tail` is affected.
pub fn open(path: PathBuf, node: &Arc<Node>) -> io::Result<Socket> {
    drop(std::fs::remove_file(&path));
    let stop = CancellationToken::new();
    if let Some(socket) = node.peer_socket() {
        symlink(socket, &path)?;
    } else {
        let listener = UnixListener::bind(&path)?;
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600))?;
        let serving = serve_commands(node.as_process(), listener, stop.clone());
        drop(node.world.spawn("topic tail socket", serving));
    }
    Ok(Socket { path, _stop: stop.drop_guard() })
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
    let refused = |why: String| json!({ "error": why });
    let TailRequest { app, pubsub, topic } = match serde_json::from_str(&request) {
        Ok(request) => request,
        Err(error) => return send(&mut write, &refused(error.to_string())).await,
    };
    let Some(broker) = node.broker(app.as_deref(), &pubsub) else {
        return send(&mut write, &refused(format!("there is no broker called {pubsub}"))).await;
    };
    if node.is_plugged(app.as_deref(), &pubsub) {
        // The tail would take events from the app, or leave a group behind that collects them for ever.
        let why = format!(
            "{pubsub} is served by another program, which has no temporary consumer groups; use the broker's own tools"
        );
        return send(&mut write, &refused(why)).await;
    }
    let hung_up = async {
        let mut rest = [0; 64];
        while read.read(&mut rest).await.is_ok_and(|count| count > 0) {}
    };
    tail(node, &broker, &topic, &mut write, hung_up).await
}

/// A consumer that forwards messages to a channel and acknowledges them.
struct Tail(mpsc::Sender<Delivery>);

impl Consumer for Tail {
    fn deliver(&self, batch: Vec<Delivery>) -> BoxFuture<'_, Vec<Verdict>> {
        Box::pin(async move {
            let mut verdicts = Vec::with_capacity(batch.len());
            for delivery in batch {
                // If the reader is gone, the message can be dropped: the group has no other consumer.
                drop(self.0.send(delivery).await);
                verdicts.push(Verdict::Ack);
            }
            verdicts
        })
    }
}

async fn tail(
    node: &Node,
    broker: &AnyBroker,
    topic: &str,
    write: &mut OwnedWriteHalf,
    hung_up: impl Future<Output = ()>,
) -> io::Result<()> {
    let group = format!("{TAIL_GROUP}{}-{:016x}", node.process_name(), node.world.random());
    let (give, mut take) = mpsc::channel(1);
    // One batch at a time keeps the order of the topic.
    let batch = Some(Batch { max_messages: AHEAD, max_wait: Duration::from_millis(10) });
    let options =
        SubscribeOptions { max_in_flight: AHEAD, batch, ..SubscribeOptions::new(topic, &group) };
    let handle = match broker.subscribe(options, Arc::new(Tail(give))).await {
        Ok(handle) => handle,
        Err(error) => return send(write, &json!({ "error": error.to_string() })).await,
    };
    let mut hung_up = std::pin::pin!(hung_up);
    let ended = loop {
        tokio::select! {
            () = &mut hung_up => break Ok(()),
            delivery = take.recv() => {
                let Some(delivery) = delivery else { break Ok(()) };
                if let Err(error) = send(write, &shown(&delivery)).await {
                    break Err(error);
                }
            }
        }
    };
    drop(take);
    handle.stop(Duration::from_millis(100)).await;
    if let Err(error) = broker.forget(topic, &group).await {
        tracing::warn!(%error, group, "the consumer group of `topic tail` could not be deleted");
    }
    ended
}

/// Deletes the groups that a runtime left behind when it was killed during `topic tail`; they would retain messages for
/// ever.
///
/// A group's name contains the name of its process, so the groups of live processes that share the store are kept.
pub(crate) async fn forget_tails(broker: &Broker, peers: Option<&PeerProcesses>) {
    let Ok(left) = broker.without_consumers(TAIL_GROUP).await else { return };
    for (topic, group) in left {
        let named = group.strip_prefix(TAIL_GROUP).and_then(|rest| rest.split_once('-'));
        let lives = match (peers, named) {
            (Some(peers), Some((process, _))) => !peers.is_gone(process).await,
            _ => false,
        };
        if !lives {
            drop(broker.forget(&topic, &group).await);
        }
    }
}

fn shown(delivery: &Delivery) -> Json {
    let about = json!({ "id": delivery.id, "contentType": delivery.content_type });
    Json::from(about).with("message", Json::or_text(&delivery.data))
}

async fn send(write: &mut OwnedWriteHalf, value: &(impl Display + Sync)) -> io::Result<()> {
    let mut line = value.to_string();
    line.push('\n');
    write.write_all(line.as_bytes()).await
}
