//! One app of a test runtime: its sidecar, the proxies around that, and the state of its process.

use super::{describe, message::is_grpc};
use crate::messages::AppPorts;
use http::{HeaderMap, Request, Response, Uri, request::Parts};
use nix::{
    sys::signal::{Signal, killpg},
    unistd::Pid,
};
use outrigger_calls::{
    AppChannel, AppProtocol, AppTarget, Body, BoxError, ChannelSettings, Timeouts, header_value,
};
use outrigger_kernel::World;
use outrigger_node::Sidecar;
use outrigger_server::{AppConnection, Surface, names};
use parking_lot::Mutex;
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::sync::watch;

/// A proxy leaves timeouts to the two ends.
const IDLE_MAX: Duration = Duration::from_secs(24 * 60 * 60);

pub(super) struct App {
    pub(super) sidecar: Arc<Sidecar>,
    pub(super) ports: AppPorts,
    pub(super) is_stub: bool,
    pub(super) has_process: bool,
    /// How the app itself is reached. Its sidecar knows only the proxy.
    pub(super) connection: AppConnection,
    pub(super) process: watch::Sender<ProcessState>,
    /// The sessions of its earlier processes, which nobody renews any more.
    pub(super) abandoned_sessions: Mutex<BTreeSet<String>>,
    pub(super) sidecar_grpc: Arc<AppChannel>,
}

/// What is known of the app's current process.
#[derive(Default)]
pub(super) struct ProcessState {
    pub(super) stage: Stage,
    pub(super) pid: Option<i32>,
    pub(super) is_killed: bool,
    /// Set once it listens.
    pub(super) channel: Option<Arc<AppChannel>>,
    pub(super) has_made_request: bool,
    pub(super) has_asked_for_work: bool,
    /// How many streams of work it has opened.
    pub(super) streams: usize,
    pub(super) sessions: BTreeSet<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Stage {
    #[default]
    Starting,
    Ready,
    /// It is not started again, for this reason.
    Failed(String),
}

impl App {
    pub(super) fn id(&self) -> &str {
        self.sidecar.app_id()
    }

    pub(super) fn stage(&self) -> Stage {
        self.process.borrow().stage.clone()
    }

    pub(super) async fn until_started(&self) {
        drop(self.process.subscribe().wait_for(|process| process.stage != Stage::Starting).await);
    }

    /// Kills the process, which its supervisor then starts again.
    pub(super) fn kill(&self) {
        self.process.send_modify(|process| {
            if let Some(pid) = process.pid {
                // It may have ended by itself just now.
                let _ = killpg(Pid::from_raw(pid), Signal::SIGKILL);
                process.is_killed = true;
                process.stage = Stage::Starting;
                process.channel = None;
            }
        });
    }

    pub(super) fn note_request(&self, head: &Parts) {
        let is_work_stream = describe::is_work_stream(head);
        self.process.send_modify(|process| {
            process.has_made_request = true;
            process.has_asked_for_work |= is_work_stream || describe::is_pull(head);
            process.streams += usize::from(is_work_stream);
        });
    }

    /// Remembers the session that the app has got, if it has.
    pub(super) fn note_response(&self, operation: &str, content: &[u8]) {
        if ["OpenSession", "JoinGroup"].contains(&operation) {
            let json: serde_json::Value = serde_json::from_slice(content).unwrap_or_default();
            let session = json["session"].as_str();
            self.process.send_modify(|process| process.sessions.extend(session.map(str::to_owned)));
        }
    }

    /// Gives a request of the test the app's API token.
    pub(super) fn add_token(&self, headers: &mut HeaderMap) {
        let token = self.sidecar.settings().api.api_token.as_deref();
        if let Some(Ok(token)) = token.map(header_value) {
            headers.entry(names::API_TOKEN).or_insert(token);
        }
    }

    pub(super) async fn send_to_sidecar(&self, request: Request<Body>) -> Outcome {
        if is_grpc(request.headers()) {
            return send(&self.sidecar_grpc, request).await;
        }
        Ok(Box::pin(outrigger_server::handle(
            Arc::clone(self.sidecar.host()),
            Surface::Full,
            request,
        ))
        .await)
    }

    /// Sends a request to the app. During a restart it waits, so that a kill is one fault and not many.
    pub(super) async fn send(&self, request: Request<Body>) -> Outcome {
        let mut process = self.process.subscribe();
        let channel = process
            .wait_for(|process| process.channel.is_some() || process.stage != Stage::Starting)
            .await?
            .channel
            .clone();
        let channel = channel.ok_or("the app does not listen")?;
        send(&channel, request).await
    }
}

pub(super) fn channel(
    world: &Arc<dyn World>,
    protocol: AppProtocol,
    host: &str,
    port: u16,
) -> Arc<AppChannel> {
    let target = AppTarget { protocol, host: host.to_owned(), port, socket: None };
    AppChannel::new(target, ChannelSettings::default(), Arc::clone(world))
}

async fn send(channel: &AppChannel, mut request: Request<Body>) -> Outcome {
    *request.uri_mut() = request.uri().path_and_query().cloned().map(Uri::from).unwrap_or_default();
    Ok(channel.send_with(request, Timeouts::idle(IDLE_MAX).stream_idle(IDLE_MAX)).await?)
}

/// An error breaks the connection, or the stream.
pub(super) type Outcome = Result<Response<Body>, BoxError>;
