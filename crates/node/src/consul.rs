//! Joins the apps of a node to [Consul](outrigger_consul): their registrations, and the problems and gauges of both directions.

use crate::{Node, Sidecar};
use outrigger_command::failure::{Exit, Failure};
use outrigger_consul::{
    AppStatus, Consul, FailingLookups, Instance, Registration, RoundError, Standing,
    keep_registered,
};
use outrigger_kernel::{Wall, namespace_or_default};
use outrigger_policies::resolution::Resolution;
use outrigger_resources::{Configuration, NameResolution};
use outrigger_server::{
    Host,
    problems::{self, ListedProblem, Reported, Severity},
};
use outrigger_settings::node::IdentitySource;
use parking_lot::Mutex;
use std::sync::{Arc, Weak};

/// The code for a name resolution that cannot be used.
const UNUSABLE: &str = "OUTR-0032";

/// How an app is to be registered. Its host has one from when a task keeps it registered.
struct Wanted(Mutex<Option<Arc<Registration>>>);

/// The settings from which the registration of an app was last made.
#[derive(Default)]
struct Applied(Mutex<NameResolution>);

impl Node {
    /// Registers each app whose configuration asks for that, without waiting for the agent. Call it after
    /// [`Node::start_identities`].
    ///
    /// # Errors
    /// When other hosts could not call such an app.
    pub fn register_with_consul(&self) -> Result<(), Failure> {
        let sidecars = self.sidecars().clone();
        for sidecar in sidecars {
            let configuration = sidecar.host().configuration.load_full();
            let mut applied = sidecar.host().part().get_or_init(Applied::default).0.lock();
            if *applied != configuration.name_resolution {
                self.apply_registration(&sidecar, self.registration(&sidecar, &configuration)?);
                applied.clone_from(&configuration.name_resolution);
            }
        }
        Ok(())
    }

    /// Checks that a running app could use the name resolution of `configuration`.
    pub(crate) fn check_resolution(
        &self,
        sidecar: &Sidecar,
        configuration: &Configuration,
    ) -> Result<(), Failure> {
        self.registration(sidecar, configuration).map(drop)
    }

    /// The same for a pod, whose ports may not be bound yet.
    pub(crate) fn check_resolution_of_pod(
        &self,
        configuration: &Configuration,
    ) -> Result<(), Failure> {
        let resolution = Resolution::read(configuration, &self.environment, &self.world)?;
        let has_peer_port =
            self.settings.pod.is_none() || self.settings.identity.source != IdentitySource::Unset;
        if resolution.consul.is_some_and(|consul| consul.registers()) && !has_peer_port {
            let failure =
                Failure::new(UNUSABLE, Exit::Usage, "a pod cannot be registered with Consul");
            return Err(
                failure.why("pods find each other through their store; remove nameResolution")
            );
        }
        Ok(())
    }

    fn registration(
        &self,
        sidecar: &Sidecar,
        configuration: &Configuration,
    ) -> Result<Option<Registration>, Failure> {
        let resolution = Resolution::read(configuration, &self.environment, &self.world)?;
        let Some(consul) = resolution.consul else { return Ok(None) };
        // An app that only makes calls may share its configuration with the others. A test runtime must not be found.
        let app = sidecar.settings();
        if app.channel.is_none() || self.world.sandbox().is_some() {
            return Ok(None);
        }

        let ports = sidecar.ports();
        let instance = Instance {
            app_id: app.id.clone(),
            namespace: namespace_or_default(&app.namespace).to_owned(),
            host: self.environment.get("DAPR_HOST_IP").map(str::to_owned),
            peer_listener: self.peer_listener.get().copied(),
            http_port: ports.http,
            grpc_port: ports.grpc,
            metrics_port: ports.metrics,
        };
        consul.registration(instance).map_err(|reason| {
            let what = format!("the app {} cannot be registered with Consul", app.id);
            Failure::new(UNUSABLE, Exit::Usage, what).why(reason)
        })
    }

    /// Hands `registration` to the task of `sidecar`, which starts with the first one.
    fn apply_registration(&self, sidecar: &Arc<Sidecar>, registration: Option<Registration>) {
        let registration = registration.map(Arc::new);
        let place = sidecar.host().part::<Wanted>();
        if let Some(Wanted(wanted)) = place.get() {
            *wanted.lock() = registration;
            sidecar.announce();
            return;
        }
        if registration.is_none() {
            return;
        }
        place.get_or_init(|| Wanted(Mutex::new(registration)));

        let host = Arc::clone(sidecar.host());
        let app = Arc::downgrade(sidecar);
        let changes = self.registered.subscribe();
        // As a task of the sidecar, it is waited for at shutdown.
        sidecar.spawn("registration with Consul", async move {
            let wanted = || {
                let registration =
                    host.part::<Wanted>().get().and_then(|Wanted(now)| now.lock().clone());
                (registration, status(&app))
            };
            let mut trouble = None;
            let report = |standing| report_standing(&host, standing, &mut trouble);
            keep_registered(&*host.world, changes, wanted, report).await;
        });
    }

    /// Reports the failing lookups of `consul` for each app, until that resolver is replaced.
    pub(crate) fn report_lookups(self: &Arc<Self>, consul: &Consul) {
        let mut failures = consul.failing_lookups();
        let node = Arc::downgrade(self);
        self.spawn_until_closed("lookups in Consul", async move {
            let mut trouble = None;
            let mut is_in_use = true;
            while let Some(hosts) = node.upgrade().map(|node| node.local_hosts()) {
                // Once the resolver is gone, so are its failures.
                let failing = failures.borrow_and_update().clone();
                report_failing_lookups(&hosts, &failing, &mut trouble);
                drop(hosts);
                if !is_in_use {
                    return;
                }
                is_in_use = failures.changed().await.is_ok();
            }
        });
    }
}

fn status(sidecar: &Weak<Sidecar>) -> AppStatus {
    let Some(sidecar) = sidecar.upgrade() else { return AppStatus::Leaving };
    match (sidecar.listing(), sidecar.app_port()) {
        (None, _) => AppStatus::Leaving,
        (Some(app), Some(port)) if sidecar.is_attached() => {
            AppStatus::Listening { port, is_healthy: app.profile.ready }
        }
        (Some(_), _) => AppStatus::NotListening,
    }
}

/// A failure that lasts. Its start and its end are logged, and meanwhile it is listed with its latest cause.
struct Trouble {
    since: Wall,
    _listed: Vec<Reported>,
}

impl Trouble {
    fn update(
        trouble: &mut Option<Self>,
        hosts: &[Arc<Host>],
        kind: &str,
        what: &str,
        cause: &str,
    ) {
        let Some(first) = hosts.first() else { return };
        if trouble.is_none() {
            tracing::warn!("{what}: {cause}");
        }

        let since = trouble.as_ref().map_or_else(|| first.world.wall(), |trouble| trouble.since);
        let list = |host: &Arc<Host>| {
            let problem = ListedProblem::new(Severity::Error, kind, &host.storage_name(), what);
            problems::report(host, problem.since(since).cause(cause).next("consul members"))
        };
        *trouble = Some(Self { since, _listed: hosts.iter().map(list).collect() });
    }
}

fn report_standing(host: &Arc<Host>, standing: Standing, trouble: &mut Option<Trouble>) {
    let is_registered =
        matches!(standing, Standing::Registered | Standing::Failing(RoundError::Check(_)));
    host.metrics.set_registered_with_consul(is_registered);

    let app_id = &host.app_id;
    if let Standing::Failing(error) = standing {
        let what = format!("the registration of {app_id} with Consul fails");
        let hosts = std::slice::from_ref(host);
        Trouble::update(trouble, hosts, "consul-not-registered", &what, &error.to_string());
    } else if trouble.take().is_some() && is_registered {
        tracing::warn!("the registration of {app_id} with Consul works again");
    }
}

fn report_failing_lookups(
    hosts: &[Arc<Host>],
    failing: &FailingLookups,
    trouble: &mut Option<Trouble>,
) {
    for host in hosts {
        host.metrics.set_failing_consul_lookups(failing.len());
    }

    if let Some((app, cause)) = failing.first_key_value() {
        let what = match failing.len() - 1 {
            0 => format!("lookups of {app} in Consul fail"),
            others => format!("lookups of {app} and {others} more in Consul fail"),
        };
        Trouble::update(trouble, hosts, "consul-lookups-failing", &what, cause);
    } else if trouble.take().is_some() {
        tracing::warn!("lookups in Consul no longer fail");
    }
}
