//! One app of a test runtime: its sidecar, the proxies around that, and the state of its process.

use super::{
    AppPlan, Runtime, bind, describe,
    message::is_grpc,
    proxy::{self, Leg, Outcome},
    supervisor,
};
use crate::{locked, messages::AppPorts};
use http::{HeaderMap, HeaderValue, Request, Uri, request::Parts};
use nix::{
    sys::signal::{Signal, killpg},
    unistd::Pid,
};
use outrigger_calls::{AppChannel, AppProtocol, AppTarget, Body, ChannelSettings, Timeouts};
use outrigger_command::failure::Failure;
use outrigger_kernel::World;
use outrigger_node::Sidecar;
use outrigger_server::{AppConnection, Surface, names};
use outrigger_settings::{
    app::{AppSettings, Port},
    ports::WhenTaken,
};
use std::{
    collections::BTreeSet,
    net::Ipv4Addr,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::sync::watch;

const LOOPBACK: &str = "127.0.0.1";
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
    sidecar_grpc: Arc<AppChannel>,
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
    /// Starts the sidecar, the proxies and the process.
    pub(super) async fn start(
        runtime: &Arc<Runtime>,
        plan: AppPlan,
        is_stub: bool,
    ) -> Result<Arc<Self>, Failure> {
        let AppPlan { mut settings, command } = plan;
        let mut command = if is_stub { None } else { command };
        let connection = settings.channel.clone().unwrap_or_default();
        // An app may have the ports that its run file names written into its code.
        let named = |port: &Port| if port.explicit && command.is_some() { port.number } else { 0 };
        let (for_http, api_port) = bind(named(&settings.ports.http)).await?;
        let (for_grpc, grpc_port) = bind(named(&settings.ports.grpc)).await?;
        let (for_test, port) = bind(0).await?;
        let (for_sidecar, proxy_port) = bind(0).await?;
        put_behind_proxies(&mut settings, proxy_port, is_stub);
        let sidecar = runtime.node.add_app(settings, WhenTaken::Fail).await?;
        if runtime.is_replay_only
            && let Some(workflows) = outrigger_workflow::Workflows::of(sidecar.host())
        {
            workflows.replay_only();
        }
        let app = Arc::new(Self {
            sidecar_grpc: channel(
                &runtime.world.real,
                AppProtocol::Grpc,
                LOOPBACK,
                sidecar.ports().grpc,
            ),
            sidecar,
            ports: AppPorts { port, api_port },
            is_stub,
            has_process: command.is_some(),
            connection,
            process: watch::Sender::default(),
            abandoned_sessions: Mutex::default(),
        });
        proxy::serve(runtime, for_test, Leg::FromTest(Arc::clone(&app)));
        proxy::serve(runtime, for_http, Leg::FromApp(Arc::clone(&app)));
        proxy::serve(runtime, for_grpc, Leg::FromApp(Arc::clone(&app)));
        proxy::serve(runtime, for_sidecar, Leg::ToApp(Arc::clone(&app)));
        if let Some(command) = &mut command {
            // Even those that the run file gives.
            for name in super::withheld_variables() {
                command.env.remove(&name);
            }
            command.env.extend(runtime.surroundings.variables());
            command.env.extend(super::address_variables(api_port, grpc_port));
        }
        locked(&runtime.apps).push(Arc::clone(&app));
        supervisor::spawn(runtime, Arc::clone(&app), command);
        Ok(app)
    }

    pub(super) fn id(&self) -> &str {
        self.sidecar.app_id()
    }

    pub(super) fn stage(&self) -> Stage {
        self.process.borrow().stage.clone()
    }

    pub(super) async fn until_started(&self) {
        drop(self.process.subscribe().wait_for(|it| it.stage != Stage::Starting).await);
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
        if let Some(Ok(token)) = token.map(HeaderValue::try_from) {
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
            .wait_for(|it| it.channel.is_some() || it.stage != Stage::Starting)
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

/// Moves the sidecar to free ports, and has it call the proxy at `proxy_port` as its app.
fn put_behind_proxies(settings: &mut AppSettings, proxy_port: u16, is_stub: bool) {
    let ports = &mut settings.ports;
    ports.http.number = 0;
    ports.grpc.number = 0;
    ports.public = None;
    ports.metrics = None;
    ports.sockets = None;
    ports.addresses = vec![Ipv4Addr::LOCALHOST.into()];
    if is_stub {
        settings.channel =
            Some(AppConnection { protocol: "http".to_owned(), ..AppConnection::default() });
        settings.api.ask_for_actors = false;
        settings.api.ask_for_subscriptions = false;
    }
    if let Some(channel) = &mut settings.channel {
        channel.port = Some(proxy_port);
        channel.address = LOOPBACK.to_owned();
        // The proxy has the TLS connection of `https` and `grpcs`.
        channel.protocol = channel.protocol.trim_end_matches('s').to_owned();
        // Probes run in real time, and would keep an app unhealthy for seconds after a restart.
        channel.health = None;
    }
}
