//! The description of the block, and its part in start, reload and drain.

use crate::{
    Gateway, api, command::Command, download, keys::Keys, metrics, tables::Store, tcp::Relay,
};
use outrigger_command::CommandSet;
use outrigger_kernel::BoxFuture;
use outrigger_keyspace::Space;
use outrigger_server::{
    Block, Description, Host,
    ownership::{Mobility, Owned, Owner, Ownership, StoredRow},
    problems::ListedProblem,
    roles::{Diagnostics, Lifecycle, Roles, Storage},
};
use parking_lot::Mutex;
use std::{
    sync::{Arc, Weak},
    time::Duration,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// How often the files of certificates are read, and stalled responses are looked for.
const MAINTAINED_EVERY: Duration = Duration::from_secs(2);

/// The block of the gateway.
#[derive(Debug)]
pub struct GatewayBlock;

struct Running {
    /// The gateway whose ports are served.
    gateway: Mutex<Option<Arc<Gateway>>>,
    serving: TaskTracker,
    stop: CancellationToken,
    relay: Arc<Relay>,
}

impl Running {
    fn new() -> Self {
        let serving = TaskTracker::new();
        let stop = CancellationToken::new();
        let relay = Arc::new(Relay::new(serving.clone(), stop.clone()));
        Self { gateway: Mutex::default(), serving, stop, relay }
    }
}

async fn maintain(host: Weak<Host>) {
    while let Some(host) = host.upgrade() {
        if let Some(gateway) = Gateway::among(&host.components.load()) {
            gateway.tls.reload(host.world.wall());
        }
        download::end_stalled(&host);
        host.world.sleep(MAINTAINED_EVERY).await;
    }
}

impl Block for GatewayBlock {
    fn describe(&self) -> Description {
        Description {
            name: "gateway",
            routes: api::ROUTES,
            errors: api::codes::ALL,
            metrics: metrics::DECLARED,
            commands: Some(CommandSet::of::<Command>()),
            tables: Some(0x1000..=0x10ff),
            ..Description::default()
        }
    }

    fn roles(&self) -> Roles {
        Roles {
            lifecycle: Some(&Self),
            storage: Some(&Self),
            diagnostics: Some(&Self),
            ..Roles::default()
        }
    }
}

impl Lifecycle for GatewayBlock {
    fn open(&self, host: &Host, space: &Space) {
        host.part().get_or_init(|| Keys::new(space, &host.namespace));
        host.part().get_or_init(|| Store(space.clone()));
    }

    fn reload<'a>(&self, host: &'a Arc<Host>, _: bool) -> BoxFuture<'a, ()> {
        if let Some(gateway) = Gateway::among(&host.components.load()) {
            let Running { gateway: current, serving, stop, relay } =
                host.part().get_or_init(Running::new);
            let previous = current.lock().replace(Arc::clone(gateway));
            if previous.is_none() {
                let keys = Keys::of(host).ok().cloned();
                let own = Arc::downgrade(host);
                let stop = stop.clone();
                let following = async move {
                    let keys =
                        futures_util::future::OptionFuture::from(keys.as_deref().map(Keys::follow));
                    stop.run_until_cancelled(async { futures_util::join!(keys, maintain(own)) })
                        .await;
                };
                drop(host.world.spawn("keys and certificates", Box::pin(following)));
            }

            host.metrics.note_gateway();
            relay.follow(host, &gateway.table.tcp);
            gateway.serve(host, previous.as_ref(), relay, (serving, stop));
            gateway.tls.keep_renewed(host, stop);
        }
        Box::pin(async {})
    }

    fn drain<'a>(&self, host: &'a Host, _: Duration) -> BoxFuture<'a, ()> {
        Box::pin(async {
            let Some(Running { serving, stop, .. }) = host.part().get() else { return };
            stop.cancel();
            serving.close();
            serving.wait().await;
        })
    }
}

impl Storage for GatewayBlock {
    fn ownership(&self, mut row: StoredRow<'_>) -> Owned {
        let name = row.text()?;
        if row.table == crate::tables::KEYS.number() {
            return Ok(Ownership::new("api-keys", name.clone(), Owner::Namespace(name))
                .with(Mobility::Credentials));
        }
        Ok(Ownership::of_app("gateway", name))
    }
}

impl Diagnostics for GatewayBlock {
    fn own_problems(&self, host: &Host) -> Vec<ListedProblem> {
        let components = host.components.load();
        let Some(gateway) = Gateway::among(&components) else { return Vec::new() };
        let app = host.storage_name();
        let mut problems = gateway.tls.problems(&app, host.world.wall());
        problems.extend(gateway.table.policy_problems(&app));
        if let Some(Running { relay, .. }) = host.part().get() {
            problems.extend(relay.problems(host));
        }
        problems
    }
}
