//! What a new process, or a plan, asks the running runtimes of its app: only they still have the former settings of a component.
//!
//! They check when they are asked, so a response does not depend on whether they have heard of the change. A connection carries
//! one [`Question`] as JSON, and then the response. A runtime closes it if it cannot respond, or does not know the question.

use crate::{Node, feed::component_key};
use bytes::Bytes;
use futures_util::{SinkExt, StreamExt, future::join_all, stream::FuturesUnordered};
use outrigger_changes::{
    OtherRuntimes, RESPONSE_TIMEOUT,
    handover::{has_queue, is_drained, work_in},
    ping,
};
use outrigger_coordination::{Registry, RegistryError};
use outrigger_kernel::{AppName, BoxFuture, Deadline, StorageName, within};
use outrigger_kubernetes::feed::{Version, line};
use outrigger_server::{
    idempotency::digest,
    queues::{Queue, Work},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::{
    future::ready,
    io,
    sync::{Weak, atomic::Ordering::Relaxed},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::UnixStream,
};
use tokio_util::codec::{Framed, LengthDelimitedCodec};

/// The upgrade protocol of the connection.
pub(crate) const PROTOCOL: &str = "outrigger-sibling-1";
/// It exceeds the time that a pod takes for a ping or a drain.
const RESPONSE_WITHIN: Duration = Duration::from_secs(10);
const MESSAGE_BYTES_MAX: usize = 64 << 10;
/// How many runtimes get a question for which one yes is enough.
const ASKED_MAX: usize = 32;

#[derive(Serialize, Deserialize)]
pub(crate) enum Question {
    /// Does the component work with another version than the one that has this digest?
    WorksOtherwise { name: String, salt: u64, digest: Vec<u8> },
    /// Would this queue be handed over now, if hot reload were not off?
    MayLeave { name: String, id: String },
    /// Would it be held back by work that waits in it?
    HasWork { name: String, id: String },
    /// Does a component of the app with this storage name have the queue?
    HasQueue { app: String, queue: Queue },
    /// What would a reload find in it? The response is a [`Finding`], and to all other questions `true` or `false`.
    LookInto { app: String, queue: Queue },
}

/// What is in a queue, from the least serious on.
#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Finding {
    Empty,
    Unreachable,
    Waiting,
}

impl Question {
    pub(crate) fn works_otherwise(name: &str, version: &Version, salt: u64) -> Self {
        Self::WorksOtherwise { name: name.to_owned(), salt, digest: digest_of(version, salt) }
    }
}

/// The files are left out, since another release of the controller may format them differently.
fn digest_of(version: &Version, salt: u64) -> Vec<u8> {
    let identity = line(&(salt, &version.uid, version.generation, &version.secrets));
    digest([&identity[..]]).to_vec()
}

/// The other processes of an app. Some may have crashed.
pub(crate) struct Siblings<'a> {
    node: &'a Node,
    app: StorageName,
    processes: Vec<String>,
}

impl<'a> Siblings<'a> {
    pub(crate) async fn find(node: &'a Node, app: AppName<'_>) -> Result<Self, RegistryError> {
        let mut processes = match node.engines.peers().and(node.engines.durable().ok().flatten()) {
            Some(space) => Registry::new(space).processes().await?,
            None => Vec::new(),
        };
        processes.retain(|process| {
            process.apps.iter().any(|hosted| AppName::new(&hosted.namespace, &hosted.id) == app)
        });
        // The oldest are the most likely to have the former settings.
        processes.sort_by_key(|process| process.incarnation);
        let processes = processes.into_iter().map(|process| process.instance.id).collect();
        Ok(Self { node, app: app.into(), processes })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.processes.is_empty()
    }

    /// Leaves out those that are known to have ended.
    pub(crate) async fn without_ended(mut self) -> Self {
        let Some(peers) = self.node.engines.peers() else { return self };
        let mut remaining = Vec::new();
        for process in std::mem::take(&mut self.processes) {
            if !peers.is_gone(&process).await {
                remaining.push(process);
            }
        }
        Self { processes: remaining, ..self }
    }

    /// The most that their reloads would find in `queue`; `None` unless all of them respond.
    pub(crate) async fn work_in(&self, queue: &Queue) -> Option<Work> {
        let question = Question::LookInto { app: self.app.to_string(), queue: queue.clone() };
        let findings: Vec<Finding> = self.ask_all(&question, RESPONSE_WITHIN).await?;
        Some(match findings.into_iter().max()? {
            Finding::Empty => Work::Empty,
            Finding::Unreachable => Work::Unreachable,
            Finding::Waiting => Work::Attended,
        })
    }

    /// `None` unless all of them respond within `timeout`. None is left out, since any one of them may be the last with a queue.
    async fn ask_all<T: DeserializeOwned>(
        &self,
        question: &Question,
        timeout: Duration,
    ) -> Option<Vec<T>> {
        let world = &*self.node.world;
        let deadline = Deadline::after(world, timeout);
        let mut responses = Vec::new();
        for process in &self.processes {
            responses.push(within(world, deadline, self.ask_one(process, line(question))));
        }
        join_all(responses).await.into_iter().map(|response| response.ok()?.ok()).collect()
    }

    /// Whether any of them says yes; `None` if there are some, and none responds.
    pub(crate) async fn ask(&self, question: &Question) -> Option<bool> {
        let world = &*self.node.world;
        let deadline = Deadline::after(world, RESPONSE_WITHIN);
        let mut responses = FuturesUnordered::new();
        for process in self.processes.iter().take(ASKED_MAX) {
            responses.push(within(world, deadline, self.ask_one::<bool>(process, line(question))));
        }

        let mut outcome = self.is_empty().then_some(false);
        while let Some(response) = responses.next().await {
            match response {
                Ok(Ok(true)) => return Some(true),
                Ok(Ok(false)) => outcome = Some(false),
                // A sidecar of a release before 0.4.
                Ok(Err(error)) if error.kind() == io::ErrorKind::Unsupported => {
                    outcome = Some(false);
                }
                Ok(Err(_)) | Err(_) => {}
            }
        }
        outcome
    }

    async fn ask_one<T: DeserializeOwned>(&self, process: &str, question: Bytes) -> io::Result<T> {
        let peers = self.node.engines.peers().ok_or(io::ErrorKind::NotConnected)?;
        let socket = peers.socket_of(process)?;
        let mut frames = framed(outrigger_membership::sockets::connect(&socket, PROTOCOL).await?);
        frames.send(question).await?;
        let response = frames.next().await.ok_or(io::ErrorKind::UnexpectedEof)??;
        Ok(serde_json::from_slice(&response)?)
    }
}

/// As a new pod sees them. An empty queue is not enough for it, because they go on filling a queue until they let go of it.
impl OtherRuntimes for Siblings<'_> {
    /// They count even if they are silent, since a waiting pod asks again and again.
    fn any_runs(&self) -> BoxFuture<'_, bool> {
        Box::pin(ready(!self.is_empty()))
    }

    fn do_without<'a>(&'a self, queue: &'a Queue) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            let question = Question::HasQueue { app: self.app.to_string(), queue: queue.clone() };
            let responses: Option<Vec<bool>> = self.ask_all(&question, RESPONSE_TIMEOUT).await;
            responses.is_some_and(|responses| !responses.is_empty() && !responses.contains(&true))
        })
    }

    fn let_go<'a>(&'a self, name: &'a str, id: &'a str, is_released: bool) -> BoxFuture<'a, bool> {
        let name = name.to_owned();
        let id = id.to_owned();
        Box::pin(async move {
            if is_released {
                // Pods without hot reload go on filling a queue that has been released for them.
                self.ask(&Question::HasWork { name, id }).await == Some(false)
            } else {
                self.ask(&Question::MayLeave { name, id }).await == Some(true)
            }
        })
    }
}

fn framed<S: AsyncRead + AsyncWrite>(stream: S) -> Framed<S, LengthDelimitedCodec> {
    LengthDelimitedCodec::builder().max_frame_length(MESSAGE_BYTES_MAX).new_framed(stream)
}

/// Responds to the question on `stream`.
pub(crate) fn serve(node: Weak<Node>, stream: UnixStream) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut frames = framed(stream);
        let Some(Ok(frame)) = frames.next().await else { return };
        let Ok(question) = serde_json::from_slice::<Question>(&frame) else { return };
        let Some(node) = node.upgrade() else { return };
        let Some(response) = Box::pin(respond(&node, question)).await else { return };
        // The other process may have stopped waiting.
        drop(frames.send(response).await);
    })
}

async fn respond(node: &Node, question: Question) -> Option<Bytes> {
    let mut hosts = node.local_hosts();
    // The other questions are for a pod, which has one app.
    if let Question::HasQueue { app, .. } | Question::LookInto { app, .. } = &question {
        hosts.retain(|host| host.storage_name().as_str() == app);
    }
    let host = hosts.pop()?;
    let components = host.components.load_full();
    let app = node.changing(AppName::new(&host.namespace, &host.app_id), Some(&host));
    // A pod with hot reload leaves its queues by itself, and then releases them.
    let keeps_queues = node.feed().is_some_and(|feed| feed.ignores_changes.load(Relaxed));

    let is_so = match question {
        Question::WorksOtherwise { name, salt, digest } => {
            let own = node.feed().and_then(|feed| feed.in_force(&component_key(&name)));
            own.is_some_and(|own| digest_of(&own, salt) != digest)
                && components.registered.iter().any(|built| built.name == name)
                && ping(&*node.world, components.probes.get(&name)).await.is_ok()
        }
        Question::MayLeave { name, id } => {
            keeps_queues && is_drained(&app, &components, &name, &id).await == Some(true)
        }
        Question::HasWork { name, id } => {
            keeps_queues && is_drained(&app, &components, &name, &id).await == Some(false)
        }
        Question::HasQueue { queue, .. } => has_queue(&app, &components, &queue).await.ok()?,
        Question::LookInto { queue, .. } => {
            return Some(line(&match work_in(&app, &components, &queue).await.ok()? {
                Work::Empty => Finding::Empty,
                Work::Unreachable => Finding::Unreachable,
                _ => Finding::Waiting,
            }));
        }
    };
    Some(line(&is_so))
}
