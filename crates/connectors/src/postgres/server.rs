//! Unpooled connections from a connection string, for the key space engine in PostgreSQL.

use super::{
    connection_string::{ConnectionStringError, driver, pairs, place},
    hosts::Hosts,
};
use outrigger_kernel::{BoxFuture, World};
use std::{future::poll_fn, sync::Arc};
use tokio_postgres::{AsyncMessage, Client, Config, Error};
use tokio_postgres_rustls::MakeRustlsConnect;

/// Of several hosts, the primary is used. One that has vanished is given up after four seconds, since the engine can repeat a
/// commit safely.
const DEFAULTS: [(&str, &str); 3] = [
    ("target_session_attrs", "read-write"),
    ("keepalives_idle", "2"),
    ("keepalives_interval", "1"),
];

/// The server that a connection string names.
#[derive(Clone)]
pub struct Server {
    hosts: Hosts,
    tls: MakeRustlsConnect,
    place: String,
}

impl Server {
    /// Parses a URL or a list of `key=value`, as in component settings, without connecting.
    ///
    /// # Errors
    /// If the connection string is invalid. The message never contains the password.
    pub fn read(text: &str) -> Result<Self, ConnectionStringError> {
        let mut params = pairs(text)?;
        for (key, value) in DEFAULTS {
            params.entry(key.to_owned()).or_insert_with(|| value.to_owned());
        }
        // `driver` takes the keys for TLS out, and each host needs them again.
        let all_params = params.clone();
        let (config, tls) = driver(&mut params)?;
        let hosts = Hosts::of(&config, &all_params)?;
        let database = config.get_dbname().or(config.get_user()).unwrap_or_default();
        let place = format!("{}/{database}", place(&params));
        Ok(Self { hosts, tls: MakeRustlsConnect::new(tls), place })
    }

    /// The address and database, for messages.
    #[must_use]
    pub fn place(&self) -> &str {
        &self.place
    }

    /// A connection, and the task that drives it.
    pub fn connect(
        &self,
        world: &Arc<dyn World>,
    ) -> BoxFuture<'static, Result<(Client, BoxFuture<'static, ()>), Error>> {
        let Self { hosts, tls, .. } = self.clone();
        let world = Arc::clone(world);
        Box::pin(async move {
            let connect = async |config: Config| config.connect(tls.clone()).await;
            let (client, mut connection) = hosts.connect(&*world, connect).await?;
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

impl std::fmt::Debug for Server {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "PostgreSQL at {}", self.place)
    }
}
