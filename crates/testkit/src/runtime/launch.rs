//! Starts an app: its sidecar, the proxies around that, and its process.

use super::{
    AppPlan, Runtime,
    app::{App, channel},
    bind,
    proxy::{self, Leg},
    supervisor,
};
use crate::{messages::AppPorts, surroundings};
use outrigger_calls::AppProtocol;
use outrigger_command::failure::Failure;
use outrigger_server::AppConnection;
use outrigger_settings::{
    app::{AppSettings, Port},
    ports::WhenTaken,
};
use parking_lot::Mutex;
use std::{net::Ipv4Addr, sync::Arc};
use tokio::sync::watch;

const LOOPBACK: &str = "127.0.0.1";

/// Starts the sidecar, the proxies and the process.
pub(super) async fn start(
    runtime: &Arc<Runtime>,
    plan: AppPlan,
    is_stub: bool,
) -> Result<Arc<App>, Failure> {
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

    let app = Arc::new(App {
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
        for name in surroundings::withheld_variables() {
            command.env.remove(&name);
        }
        command.env.extend(runtime.surroundings.variables());
        command.env.extend(surroundings::address_variables(api_port, grpc_port));
    }

    runtime.apps.lock().push(Arc::clone(&app));
    supervisor::spawn(runtime, Arc::clone(&app), command);
    Ok(app)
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
