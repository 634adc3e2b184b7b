//! Unpooled connections from a connection string, for the key space engine in PostgreSQL.

use super::target::{driver, pairs, place};
use outrigger_kernel::BoxFuture;
use std::{
    collections::BTreeMap,
    future::poll_fn,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};
use tokio_postgres::{AsyncMessage, Client, Config, Error};
use tokio_postgres_rustls::MakeRustlsConnect;

/// The server that a connection string names.
#[derive(Clone)]
pub struct Server {
    /// One for each host.
    configs: Arc<[Config]>,
    /// The one that was last reached. It is tried first: a silent host would delay every connection.
    last: Arc<AtomicUsize>,
    tls: MakeRustlsConnect,
    place: String,
}

impl Server {
    /// Parses a URL or a list of `key=value`, as in component settings, without connecting.
    ///
    /// # Errors
    /// If the connection string is invalid. The message never contains the password.
    pub fn read(text: &str) -> Result<Self, String> {
        let mut params = pairs(text)?;
        // With several hosts, connect to the primary.
        params.entry("target_session_attrs".to_owned()).or_insert_with(|| "read-write".to_owned());
        let given = params.clone();
        let (config, tls) = driver(&mut params)?;
        let count = config.get_hosts().len().max(config.get_hostaddrs().len());
        let configs = (0..count).map(|at| Ok(driver(&mut of_host(&given, at))?.0));
        let configs = match count {
            1 => Arc::from([config.clone()]),
            _ => configs.collect::<Result<_, String>>()?,
        };
        let database = config.get_dbname().or(config.get_user()).unwrap_or_default();
        let place = format!("{}/{database}", place(&params));
        Ok(Self { configs, last: Arc::default(), tls: MakeRustlsConnect::new(tls), place })
    }

    /// The address and database, for messages.
    #[must_use]
    pub fn place(&self) -> &str {
        &self.place
    }

    /// A connection, and the task that drives it.
    #[must_use]
    pub fn connect(&self) -> BoxFuture<'static, Result<(Client, BoxFuture<'static, ()>), Error>> {
        let Self { configs, last, tls, .. } = self.clone();
        Box::pin(async move {
            let (first, mut tried) = (last.load(Relaxed), 0);
            let (client, mut connection) = loop {
                let at = (first + tried) % configs.len();
                tried += 1;
                match configs[at].connect(tls.clone()).await {
                    Ok(connected) => {
                        last.store(at, Relaxed);
                        break connected;
                    }
                    Err(error) if tried == configs.len() => return Err(error),
                    Err(_) => {}
                }
            };
            let driver: BoxFuture<'static, ()> = Box::pin(async move {
                while let Some(message) = poll_fn(|context| connection.poll_message(context)).await
                {
                    match message {
                        // The wait for the synchronous standby was cancelled, and the server is about to report success.
                        // Closing the connection makes the caller treat the outcome as unknown, which it is.
                        Ok(AsyncMessage::Notice(notice))
                            if notice.routine() == Some("SyncRepWaitForLSN") =>
                        {
                            return;
                        }
                        Ok(_) => {}
                        Err(error) => {
                            tracing::debug!(%error, "a connection to PostgreSQL has ended");
                            return;
                        }
                    }
                }
            });
            Ok((client, driver))
        })
    }
}

/// `params` with only the host number `at`. A single port is that of all hosts.
fn of_host(params: &BTreeMap<String, String>, at: usize) -> BTreeMap<String, String> {
    let mut params = params.clone();
    for key in ["host", "hostaddr", "port"] {
        if let Some(list) = params.get_mut(key) {
            *list = list.split(',').nth(at).unwrap_or(list).to_owned();
        }
    }
    params
}

impl std::fmt::Debug for Server {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "PostgreSQL at {}", self.place)
    }
}
