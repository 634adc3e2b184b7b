//! The description of the block, and its part in start, reload and drain.

use crate::{Gateway, api, command::Command, keys::Keys, metrics};
use outrigger_command::CommandSet;
use outrigger_kernel::BoxFuture;
use outrigger_keyspace::Space;
use outrigger_server::{
    Block, Description, Host,
    problems::{ListedProblem, Severity},
};
use std::{
    sync::{Arc, Mutex, PoisonError, Weak},
    time::Duration,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// How often the files of certificates are read.
const CERTIFICATES_EVERY: Duration = Duration::from_secs(2);

/// The block of the gateway.
#[derive(Debug)]
pub struct GatewayBlock;

#[derive(Default)]
struct Running {
    /// The gateway whose ports are served.
    gateway: Mutex<Option<Arc<Gateway>>>,
    serving: TaskTracker,
    stop: CancellationToken,
}

async fn reload_certificates(host: Weak<Host>) {
    while let Some(host) = host.upgrade() {
        Gateway::among(&host.components.load())
            .iter()
            .flat_map(|it| it.certificates.values())
            .for_each(|it| it.reload());
        host.world.sleep(CERTIFICATES_EVERY).await;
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

    fn open(&self, host: &Host, space: &Space) {
        host.part().get_or_init(|| Keys::new(space, &host.namespace));
    }

    fn reload<'a>(&self, host: &'a Arc<Host>, _: bool) -> BoxFuture<'a, ()> {
        if let Some(gateway) = Gateway::among(&host.components.load()) {
            let Running { gateway: current, serving, stop } =
                host.part().get_or_init(Running::default);
            let previous =
                current.lock().unwrap_or_else(PoisonError::into_inner).replace(Arc::clone(gateway));
            if previous.is_none() {
                let (keys, own, stop) =
                    (Keys::of(host).ok().cloned(), Arc::downgrade(host), stop.clone());
                let following = async move {
                    let keys =
                        futures_util::future::OptionFuture::from(keys.as_deref().map(Keys::follow));
                    stop.run_until_cancelled(async {
                        futures_util::join!(keys, reload_certificates(own))
                    })
                    .await;
                };
                drop(host.world.spawn("keys and certificates", Box::pin(following)));
            }
            gateway.serve(host, previous.as_ref(), (serving, stop));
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

    fn own_problems(&self, host: &Host) -> Vec<ListedProblem> {
        let components = host.components.load();
        let certificates = Gateway::among(&components).into_iter().flat_map(|it| &it.certificates);
        let problems = certificates.filter_map(|(name, it)| {
            let (cause, what) = (
                it.failure.lock().unwrap_or_else(PoisonError::into_inner).clone()?,
                format!("the new files of the certificate {name} cannot be used"),
            );
            Some(
                ListedProblem::new(
                    Severity::Warning,
                    "certificate-not-reloaded",
                    &host.storage_name(),
                    what,
                )
                .cause(cause)
                .next("correct them; the old certificate stays in use"),
            )
        });
        let of_tokens =
            Gateway::among(&components).map(|it| it.table.token_problems(&host.storage_name()));
        problems.chain(of_tokens.unwrap_or_default()).collect()
    }
}
