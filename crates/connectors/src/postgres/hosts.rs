//! The hosts of a connection string, which are tried in turn. The driver would wait for ever for one that accepts the connection
//! and then says nothing.

use super::connection_string::{ConnectionStringError, driver};
use crate::CONNECT_WITHIN;
use deadpool_postgres::{ConfigConnectImpl, Connect};
use outrigger_kernel::{BoxFuture, World};
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::task::JoinHandle;
use tokio_postgres::{
    Client, Config, Error,
    config::{Host, SslMode, TargetSessionAttrs},
    error::SqlState,
};
use tokio_postgres_rustls::MakeRustlsConnect;

/// Lets the driver report a TCP connection that times out, before its host is given up.
const MARGIN: Duration = Duration::from_millis(100);
/// When a host that has not answered is no longer the first to be tried. No `connect_timeout` is shorter.
const SILENT_AFTER: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(super) struct Hosts {
    /// One for each host.
    configs: Arc<[Config]>,
    /// The one to try first. Where only the primary will do, it is the last one reached: a silent host would delay every
    /// connection.
    first: Arc<AtomicUsize>,
    /// Whether a connection of the pool has gone through a [pooler](outrigger_pooler).
    pub(super) has_pooler: Arc<AtomicBool>,
}

impl Hosts {
    /// The hosts of `config`, which was made from `params`.
    pub(super) fn of(
        config: &Config,
        params: &BTreeMap<String, String>,
    ) -> Result<Self, ConnectionStringError> {
        let configs = match config.get_hosts().len().max(config.get_hostaddrs().len()) {
            0 | 1 => Arc::from([config.clone()]),
            count => (0..count)
                .map(|at| Ok(driver(&mut of_host(params, at))?.0))
                .collect::<Result<_, ConnectionStringError>>()?,
        };
        Ok(Self { configs, first: Arc::default(), has_pooler: Arc::default() })
    }

    /// How long it may take to try them all.
    pub(super) fn total_timeout(&self) -> Duration {
        self.configs.iter().map(timeout).sum::<Duration>().max(CONNECT_WITHIN)
    }

    /// Calls `connect` for one host after the other. While all are silent, it does not end.
    pub(super) async fn connect<T, F: Future<Output = Result<T, Error>>>(
        &self,
        world: &dyn World,
        connect: impl Fn(Config) -> F,
    ) -> Result<T, Error> {
        let attempt = |at: usize| {
            let connect = &connect;
            Box::pin(async move { log_in(resolved(&self.configs[at], world).await, connect).await })
        };
        if self.configs.len() == 1 {
            return attempt(0).await;
        }

        let first = self.first.load(Relaxed);
        let count = self.configs.len();
        loop {
            let mut failure = None;
            for at in (first..first + count).map(|at| at % count) {
                let config = &self.configs[at];
                let needs_primary =
                    config.get_target_session_attrs() == TargetSessionAttrs::ReadWrite;

                // The caller may give up before this host's timeout. The next caller then begins behind it.
                let pass_over = async {
                    world.sleep(SILENT_AFTER).await;
                    if needs_primary {
                        self.first.store((at + 1) % count, Relaxed);
                    }
                    world.sleep(timeout(config).saturating_sub(SILENT_AFTER)).await;
                };

                let answered = tokio::select! {
                    biased;
                    answer = attempt(at) => Some(answer),
                    () = pass_over => None,
                };
                match answered {
                    Some(Ok(connected)) => {
                        if needs_primary {
                            self.first.store(at, Relaxed);
                        }
                        return Ok(connected);
                    }
                    Some(Err(error)) => {
                        failure = failure.into_iter().chain([error]).max_by_key(rank)
                    }
                    None => {}
                }
            }
            failure.map_or(Ok(()), Err)?;
        }
    }
}

/// How much the error of one of several hosts explains, from least to most.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_from_server: bool,
    /// That a replica is read-only explains least.
    is_not_about_writes: bool,
}

fn rank(error: &Error) -> Rank {
    let cause = std::error::Error::source(error).map(ToString::to_string).unwrap_or_default();
    Rank {
        is_from_server: error.as_db_error().is_some(),
        is_not_about_writes: !cause.contains("does not allow writes"),
    }
}

/// Makes the connections of a pool.
pub(super) struct InTurn(
    pub(super) Hosts,
    pub(super) ConfigConnectImpl<MakeRustlsConnect>,
    pub(super) Arc<dyn World>,
);

impl Connect for InTurn {
    fn connect(&self, _: &Config) -> BoxFuture<'_, Result<(Client, JoinHandle<()>), Error>> {
        let Self(hosts, connector, world) = self;
        Box::pin(async move {
            let (client, task) =
                hosts.connect(&**world, move |config| connector.connect(&config)).await?;
            if !hosts.has_pooler.load(Relaxed) && !outrigger_pooler::is_direct(&client).await? {
                hosts.has_pooler.store(true, Relaxed);
            }
            Ok((client, task))
        })
    }
}

/// With `sslmode=prefer`, a login that `pg_hba.conf` refuses with TLS is tried without, as by libpq and pgx.
async fn log_in<T, F: Future<Output = Result<T, Error>>>(
    mut config: Config,
    connect: impl Fn(Config) -> F,
) -> Result<T, Error> {
    let is_refused =
        |error: &Error| error.code() == Some(&SqlState::INVALID_AUTHORIZATION_SPECIFICATION);
    match connect(config.clone()).await {
        Err(first) if is_refused(&first) && config.get_ssl_mode() == SslMode::Prefer => {
            config.ssl_mode(SslMode::Disable);
            connect(config).await.map_err(|second| if is_refused(&second) { first } else { second })
        }
        outcome => outcome,
    }
}

/// `config` with the addresses of its host, which are the last known ones while the name server is unavailable.
async fn resolved(config: &Config, world: &dyn World) -> Config {
    let mut resolved = config.clone();
    if let ([Host::Tcp(name)], []) = (config.get_hosts(), config.get_hostaddrs())
        // After a failure the driver looks again, and reports its own.
        && let Ok(addresses) = outrigger_calls::resolve(name, 0, world).await
    {
        for (index, address) in addresses.iter().enumerate() {
            if index > 0 {
                resolved.host(name);
            }
            resolved.hostaddr(address.ip());
        }
    }
    resolved
}

fn timeout(config: &Config) -> Duration {
    config.get_connect_timeout().map_or(CONNECT_WITHIN, |time| *time).saturating_add(MARGIN)
}

/// `params` with only the host number `at`. A single port is that of all hosts.
fn of_host(params: &BTreeMap<String, String>, at: usize) -> BTreeMap<String, String> {
    let mut params = params.clone();
    for key in ["host", "hostaddr", "port"] {
        if let Some(list) = params.get_mut(key) {
            *list = list.split(',').nth(at).unwrap_or(list).to_owned();
        }
    }
    // With another host to turn to, one that has vanished is given up after six seconds, also on idle connections.
    for (key, seconds) in [("keepalives_idle", "3"), ("keepalives_interval", "1")] {
        params.entry(key.to_owned()).or_insert_with(|| seconds.to_owned());
    }
    params
}

#[cfg(test)]
#[test]
fn one_of_several_hosts_may_be_silent_for_seconds_only() {
    for (text, seconds) in [("host=a", 30), ("host=a,b", 6), ("host=a,b keepalives_idle=9", 18)] {
        let params = super::connection_string::pairs(text).unwrap();
        let hosts = Hosts::of(&driver(&mut params.clone()).unwrap().0, &params).unwrap();
        assert_eq!(hosts.configs[0].get_tcp_user_timeout(), Some(&Duration::from_secs(seconds)));
    }
}

#[cfg(test)]
#[tokio::test(start_paused = true)]
async fn callers_that_give_up_early_get_past_a_silent_host() {
    use outrigger_kernel::{Deadline, within};
    let world = outrigger_sim::SimWorld::new(1);
    let configs = [1, 2]
        .map(|port| {
            Config::new().port(port).target_session_attrs(TargetSessionAttrs::ReadWrite).clone()
        })
        .into();
    let hosts = Hosts { configs, first: Arc::default(), has_pooler: Arc::default() };
    let connect = |config: Config| async move {
        if config.get_ports() == [1] { std::future::pending().await } else { Ok(()) }
    };
    for is_connected in [false, true] {
        let due = Deadline::after(&*world, Duration::from_secs(2));
        assert_eq!(
            within(&*world, due, hosts.connect(&*world, connect)).await.is_ok(),
            is_connected
        );
    }
}
