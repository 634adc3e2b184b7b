//! The order in which a replica starts and stops.

use crate::{
    api::{Api, WORKLOADS},
    context::{Context, Settings},
    gateways,
    injection::Inject,
    installation,
    lease::Election,
    namespaces::Namespaces,
    resources::{self, Check},
    routes::{Probes, Routes},
    server::{self, Server},
    services, trimmed,
};
use futures_util::future::join;
use outrigger_kernel::{BoxFuture, Deadline, within};
use std::{
    io,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::{net::TcpListener, sync::watch};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// New connections still arrive until every node has taken the replica out of its Service.
const SHUTDOWN_DELAY: Duration = Duration::from_secs(3);
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// A port cannot be opened. For everything else that it needs, a replica waits.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on port {port}: {source}")]
pub struct StartError {
    port: u16,
    source: io::Error,
}

/// Runs a replica until `shutdown` completes.
pub fn run(
    api: Api,
    settings: Settings,
    injector: Box<dyn Inject>,
    check: Check,
    mut shutdown: BoxFuture<'static, ()>,
) -> BoxFuture<'static, Result<(), StartError>> {
    Box::pin(async move {
        let probes = Arc::new(Probes::default());
        let plain = Server {
            world: Arc::clone(&api.world),
            handler: Arc::clone(&probes) as _,
            credentials: None,
            stopping: CancellationToken::new(),
            connections: TaskTracker::new(),
        };
        plain.clone().start(listen(settings.metrics_port).await?);

        let (credentials, namespaces) = tokio::select! {
            started = join(installation::start(&api, &settings), Namespaces::watch(&api)) => started,
            () = &mut shutdown => return Ok(()),
        };
        let (leadership, leader) = watch::channel(false);
        let context = Arc::new(Context {
            world: Arc::clone(&api.world),
            workloads: WORKLOADS.map(|kind| trimmed::watch(&api, kind)),
            api,
            settings,
            leader,
            namespaces,
            stopping: plain.stopping.clone(),
            metrics: probes.metrics.clone(),
            credentials: credentials.clone(),
        });
        services::start(&context);

        let gateways = gateways::start(Arc::clone(&context));
        let resources = resources::start(Arc::clone(&context), check, gateways);
        let handler = Arc::new(Routes::new(Arc::clone(&context), injector, Arc::clone(&resources)));
        let secure = Server { handler, credentials: Some(credentials), ..plain.clone() };
        secure.start(listen(context.settings.port).await?);

        // A replica that cannot read the resources must not replace one that can.
        tokio::select! {
            () = resources.listed.notified() => {}
            () = &mut shutdown => return Ok(()),
        }
        probes.is_ready.store(true, Ordering::Relaxed);
        tracing::info!("the controller is ready at https://{}", context.settings.host());

        let mut election = Election::new(&context, leadership);
        tokio::select! {
            () = election.campaign() => {}
            () = shutdown => {}
        }
        probes.is_ready.store(false, Ordering::Relaxed);
        stop(&context, election, &plain.connections).await;
        Ok(())
    })
}

async fn listen(port: u16) -> Result<TcpListener, StartError> {
    server::listen(port).await.map_err(|source| StartError { port, source })
}

async fn stop(context: &Context, election: Election<'_>, connections: &TaskTracker) {
    tracing::info!("the controller is shutting down");
    let world = &*context.world;
    let delay = Deadline::after(world, SHUTDOWN_DELAY);
    if !matches!(within(world, delay, election.resign()).await, Ok(Ok(()))) {
        tracing::warn!("cannot release the Lease; it will expire");
    }
    world.sleep(delay.remaining(world.mono())).await;
    context.stopping.cancel();
    connections.close();
    if within(world, Deadline::after(world, DRAIN_TIMEOUT), connections.wait()).await.is_err() {
        tracing::warn!("closing {} connections with requests in progress", connections.len());
    }
}
