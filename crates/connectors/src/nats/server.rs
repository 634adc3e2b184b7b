//! The lazy connection to a NATS server or cluster. The client library reconnects by itself.

use super::{fault::NatsError, permissions::Permissions, tls};
use crate::{CONNECT_WITHIN, ConnectorContext};
use async_nats::{
    Client, ConnectError, ConnectErrorKind, ConnectOptions, Event, ServerAddr,
    connection::State,
    jetstream::{Context, ContextBuilder},
};
use outrigger_kernel::{Deadline, Mono, World, within};
use outrigger_resources::{Issue, Settings};
use percent_encoding::percent_decode_str;
use std::{
    error::Error,
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::sync::{Mutex, watch};

/// Longest delay between reconnect attempts.
const RECONNECT_DELAY_MAX: Duration = Duration::from_millis(500);
/// How long a call waits for a connection that was lost.
const RECONNECT_WAIT: Duration = Duration::from_secs(2);
/// How long a call then waits to learn why the connection does not come back.
const DIAGNOSIS_WAIT: Duration = Duration::from_secs(1);
/// The silence after which the server is pinged. After three of these, the connection counts as lost.
const PING_INTERVAL: Duration = Duration::from_secs(3);
/// How long a failed connect is cached.
const FAILURE_TTL: Duration = Duration::from_millis(250);
/// Request timeout. Below five seconds, within which a failure is to be reported.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_millis(4_500);

/// The addresses and credentials of a server or cluster.
pub(super) struct NatsServer {
    pub(super) world: Arc<dyn World>,
    pub(super) origin: String,
    pub(super) addresses: Vec<ServerAddr>,
    options: ConnectOptions,
    prefix: Option<String>,
    domain: Option<String>,
    connection: OnceLock<NatsConnection>,
    /// Single flight for connecting, with the cached failure and its expiry.
    connecting: Mutex<Option<(Mono, NatsError)>>,
    /// The last failure to reconnect that was logged, with the count of disconnects at that time.
    logged: Mutex<Option<(u64, NatsError)>>,
}

/// A connection.
pub(super) struct NatsConnection {
    client: Client,
    pub(super) jetstream: Context,
    /// Counts disconnects.
    pub(super) disconnects: watch::Receiver<u64>,
    pub(super) permissions: Permissions,
}

impl NatsServer {
    pub(super) fn read(settings: &Settings<'_>, context: &ConnectorContext) -> Result<Self, Issue> {
        let urls = settings.required("natsURL")?.split(',').map(str::trim);
        let addresses: Result<Vec<ServerAddr>, _> =
            urls.filter(|url| !url.is_empty()).map(str::parse).collect();
        let addresses = addresses.ok().filter(|parsed| !parsed.is_empty()).ok_or_else(|| {
            settings.unusable("natsURL", "it is not an address such as nats://localhost:4222")
        })?;
        let pair =
            |one: &'static str, two: &'static str| match (settings.text(one), settings.text(two)) {
                (Some(first), Some(second)) => Ok(Some((first, second))),
                (None, None) => Ok(None),
                (Some(_), None) => Err(settings.unusable(one, &format!("{two} is missing"))),
                (None, Some(_)) => Err(settings.unusable(two, &format!("{one} is missing"))),
            };
        crate::install_crypto_provider();

        let mut options = ConnectOptions::new();
        if let Some(first) = addresses.iter().find(|address| address.has_user_pass()) {
            // The parser keeps the escapes of a URL, and adds its own, as for `=`.
            let part = |text: Option<&str>| {
                percent_decode_str(text.unwrap_or_default()).decode_utf8_lossy().into_owned()
            };
            options = match first.password() {
                Some(_) => {
                    options.user_and_password(part(first.username()), part(first.password()))
                }
                // As in other clients, a user name without a password is a token.
                None => options.token(part(first.username())),
            };
        }

        if let Some((jwt, seed)) = pair("jwt", "seedKey")? {
            let credentials = format!(
                "-----BEGIN NATS USER JWT-----\n{}\n------END NATS USER JWT------\n\n-----BEGIN USER NKEY SEED-----\n{}\n------END \
                 USER NKEY SEED------\n",
                jwt.trim(),
                seed.trim()
            );
            let read = options.credentials(&credentials);
            options = read
                .map_err(|_| settings.unusable("seedKey", "it is not the seed of a user's key"))?;
        } else if let Some(token) = settings.text("token") {
            options = options.token(token.to_owned());
        }
        options = tls::configure(options, pair("tls_client_cert", "tls_client_key")?)
            .map_err(|why| settings.unusable("natsURL", &why.to_string()))?;

        let name = settings
            .text("name")
            .map_or_else(|| format!("outrigger - {}", context.app_id), str::to_owned);
        options = options
            .name(name)
            .connection_timeout(CONNECT_WITHIN)
            .ping_interval(PING_INTERVAL)
            .request_timeout(Some(REQUEST_TIMEOUT))
            .reconnect_delay_callback(|attempts| {
                let attempts = u32::try_from(attempts).unwrap_or(u32::MAX);
                Duration::from_millis(50).saturating_mul(attempts).min(RECONNECT_DELAY_MAX)
            });
        Ok(Self {
            world: Arc::clone(&context.world),
            origin: context.origin(),
            addresses,
            options,
            prefix: settings.text("apiPrefix").map(str::to_owned),
            domain: settings.text("domain").map(str::to_owned),
            connection: OnceLock::new(),
            connecting: Mutex::default(),
            logged: Mutex::default(),
        })
    }

    /// An error message with the component that it is about.
    pub(super) fn with_origin(&self, error: &str) -> String {
        format!("{error} {}", self.origin)
    }

    /// `error` with the component that it is about.
    pub(super) fn locate(&self, error: NatsError) -> NatsError {
        NatsError::Located { error: Box::new(error), origin: self.origin.clone() }
    }

    /// Returns the connection; waits briefly if it is reconnecting.
    pub(super) async fn connection(&self) -> Result<&NatsConnection, NatsError> {
        if let Some(connection) = self.connection.get() {
            let until = Deadline::after(&*self.world, RECONNECT_WAIT);
            if connection.permissions.is_inbox_denied() {
                // Only a new connection subscribes again, and so finds out that the permission has been granted.
                let mut disconnects = connection.disconnects.clone();
                disconnects.mark_unchanged();
                drop(connection.client.force_reconnect().await);
                drop(within(&*self.world, until, disconnects.changed()).await);
            }

            while connection.client.connection_state() != State::Connected {
                if until.expired(self.world.mono()) {
                    return Err(Box::pin(self.why_disconnected(connection)).await);
                }
                self.world.sleep(Duration::from_millis(20)).await;
            }
            return Ok(connection);
        }

        let mut last_failure = self.connecting.lock().await;
        if let Some(connection) = self.connection.get() {
            return Ok(connection);
        }
        if let Some((until, error)) = &*last_failure
            && self.world.mono() < *until
        {
            return Err(error.clone());
        }

        // Boxed: the future is large, and would be part of every publish.
        match Box::pin(self.connect()).await {
            Ok(connection) => Ok(self.connection.get_or_init(|| connection)),
            Err(error) => {
                let error = self.locate(error);
                *last_failure = Some((self.world.mono().plus(FAILURE_TTL), error.clone()));
                Err(error)
            }
        }
    }

    /// Why the client fails to reconnect. It does not tell, so this makes an attempt of its own. Each cause of an outage
    /// is logged once.
    async fn why_disconnected(&self, connection: &NatsConnection) -> NatsError {
        let attempt = async {
            let mut last_failure = self.connecting.lock().await;
            if let Some((until, error)) = &*last_failure
                && self.world.mono() < *until
            {
                return Some(error.clone());
            }
            let error = self.locate(Box::pin(self.connect()).await.err()?);
            *last_failure = Some((self.world.mono().plus(FAILURE_TTL), error.clone()));
            Some(error)
        };

        let due = Deadline::after(&*self.world, DIAGNOSIS_WAIT);
        let Ok(Some(error)) = within(&*self.world, due, attempt).await else {
            return self.locate(NatsError::Timeout { endpoints: self.endpoints() });
        };
        let failure = (*connection.disconnects.borrow(), error.clone());
        if self.logged.lock().await.replace(failure.clone()) != Some(failure) {
            tracing::warn!(%error, "cannot reconnect to NATS; retrying");
        }
        error
    }

    /// The size of the largest message with its headers, if the server has ever been reached.
    pub(super) async fn message_bytes_max(&self) -> Option<usize> {
        let connection = match self.connection.get() {
            Some(connection) => connection,
            None => self.connection().await.ok()?,
        };
        Some(connection.client.max_payload())
    }

    async fn connect(&self) -> Result<NatsConnection, NatsError> {
        let (lost, disconnects) = watch::channel(0);
        let permissions = Permissions::new();
        let observer = permissions.clone();
        let options = self.options.clone().event_callback(move |event| {
            observer.observe(&event);
            if matches!(event, Event::Disconnected | Event::Closed) {
                lost.send_modify(|count| *count += 1);
            }
            async {}
        });

        let due = Deadline::after(&*self.world, CONNECT_WITHIN);
        let connected = within(&*self.world, due, options.connect(&self.addresses)).await;
        let client = match connected {
            Ok(Ok(client)) => client,
            Ok(Err(error)) => {
                return Err(NatsError::Unreachable {
                    endpoints: self.endpoints(),
                    why: describe(&error),
                });
            }
            Err(_) => return Err(NatsError::Timeout { endpoints: self.endpoints() }),
        };

        Ok(NatsConnection {
            jetstream: self.jetstream(client.clone()),
            client,
            disconnects,
            permissions,
        })
    }

    fn jetstream(&self, client: Client) -> Context {
        let builder = ContextBuilder::new().timeout(REQUEST_TIMEOUT);
        match (&self.prefix, &self.domain) {
            (Some(prefix), _) => builder.api_prefix(prefix).build(client),
            (None, Some(domain)) => builder.domain(domain).build(client),
            (None, None) => builder.build(client),
        }
    }

    /// The addresses, without the user.
    fn endpoints(&self) -> String {
        let shown = |address: &ServerAddr| format!("{}:{}", address.host(), address.port());
        self.addresses.iter().map(shown).collect::<Vec<_>>().join(", ")
    }
}

/// Cause and remedy, to follow "NATS at ADDRESS".
fn describe(error: &ConnectError) -> String {
    let causes = std::iter::successors(error.source(), |&cause| cause.source());
    let cause = causes.last().map(ToString::to_string).unwrap_or_default();
    match error.kind() {
        ConnectErrorKind::Authentication | ConnectErrorKind::AuthorizationViolation => {
            "refuses the login: check the user and password in natsURL, jwt and seedKey, or token".into()
        }
        ConnectErrorKind::Dns => "is not found: there is no host of that name; check natsURL".to_owned(),
        ConnectErrorKind::TimedOut => "did not answer in time".to_owned(),
        _ if cause.contains("refused") => "is not there: nothing listens at that address; start it, or check natsURL".to_owned(),
        // `BadSignature` occurs when another authority has the same name.
        _ if cause.contains("UnknownIssuer") || cause.contains("BadSignature") => {
            "shows a certificate from an authority that this machine does not trust: add it to the system's, or name its file \
             in SSL_CERT_FILE"
                .to_owned()
        }
        _ if cause.contains("NotValidForName") || cause.contains("not valid for name") => {
            format!("shows a certificate for another name ({cause}): write a name that it has into natsURL")
        }
        _ if cause.is_empty() => format!("cannot be reached: {error}"),
        _ => format!("cannot be reached: {cause}"),
    }
}

#[cfg(test)]
mod tests {
    use super::{ConnectOptions, Duration, Mutex, NatsServer, OnceLock, State};
    use outrigger_sim::SimWorld;
    use tokio::{
        io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
        net::{TcpListener, TcpStream},
    };

    /// Answers the next login with `answer`.
    async fn log_in(listener: &TcpListener, answer: &[u8]) -> std::io::Result<TcpStream> {
        let mut stream = listener.accept().await?.0;
        stream.write_all(b"INFO {}\r\n").await?;
        let mut lines = BufReader::new(&mut stream).lines();
        while lines.next_line().await?.is_some_and(|line| line != "PING") {}
        stream.write_all(answer).await?;
        Ok(stream)
    }

    #[tokio::test]
    async fn a_login_that_is_revoked_is_named_as_the_cause() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = NatsServer {
            world: SimWorld::new(1),
            origin: String::new(),
            addresses: vec![listener.local_addr().unwrap().to_string().parse().unwrap()],
            options: ConnectOptions::new().reconnect_delay_callback(|_| Duration::from_millis(20)),
            prefix: None,
            domain: None,
            connection: OnceLock::new(),
            connecting: Mutex::default(),
            logged: Mutex::default(),
        };

        let (connection, stream) =
            tokio::join!(server.connection(), log_in(&listener, b"PONG\r\n"));
        drop(stream);

        let refuse = async || drop(log_in(&listener, b"-ERR 'Authorization Violation'\r\n").await);
        refuse().await;
        assert_ne!(connection.unwrap().client.connection_state(), State::Connected);

        let error = tokio::select! {
            outcome = server.connection() => outcome.err().unwrap(),
            error = async { loop { refuse().await } } => error,
        };
        assert!(error.to_string().contains("refuses the login"), "{error}");
    }
}
