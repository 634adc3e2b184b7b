//! Sends a request to cancel, and waits for the server to close the connection, as libpq does. The driver closes it at
//! once, and PgBouncer then drops the request.

use futures_util::{
    TryFutureExt,
    future::{MapOk, join_all},
};
use rustls::ClientConfig;
use std::{
    error::Error,
    io,
    path::PathBuf,
    pin::Pin,
    task::{Context, Poll, ready},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::{TcpStream, UnixStream, lookup_host},
};
use tokio_postgres::{
    CancelToken, Config,
    config::Host,
    tls::{ChannelBinding, MakeTlsConnect, TlsConnect, TlsStream},
};
use tokio_postgres_rustls::MakeRustlsConnect;

const PORT: u16 = 5432;

type Failure = Box<dyn Error + Send + Sync>;

/// Where a server of a connection string listens.
pub(super) enum Listener {
    /// `name` is the one that its certificate must have.
    Tcp {
        host: String,
        port: u16,
        name: String,
    },
    Unix(PathBuf),
}

/// The servers that `config` names.
pub(super) fn servers(config: &Config) -> impl Iterator<Item = Listener> {
    let hosts = config.get_hosts();
    let addresses = config.get_hostaddrs();
    let ports = config.get_ports();
    (0..hosts.len().max(addresses.len())).filter_map(move |at| {
        let port = ports.get(at).or(ports.first()).copied().unwrap_or(PORT);
        let (host, name) = match (hosts.get(at), addresses.get(at).map(ToString::to_string)) {
            (Some(Host::Tcp(name)), address) => {
                (address.unwrap_or_else(|| name.clone()), name.clone())
            }
            (_, Some(address)) => (address.clone(), address),
            (Some(Host::Unix(folder)), None) => {
                return Some(Listener::Unix(folder.join(format!(".s.PGSQL.{port}"))));
            }
            (None, None) => return None,
        };
        Some(Listener::Tcp { host, port, name })
    })
}

/// Sends the request to each address of `server`. Failures are only logged: the statement's end is what counts.
pub(super) async fn send(token: &CancelToken, server: &Listener, tls: &ClientConfig) {
    let outcomes = match server {
        Listener::Unix(path) => {
            vec![over(UnixStream::connect(path), token, "localhost", tls).await]
        }
        Listener::Tcp { host, port, name } => match lookup_host((&**host, *port)).await {
            Ok(addresses) => {
                join_all(addresses.map(|socket_address| {
                    over(TcpStream::connect(socket_address), token, name, tls)
                }))
                .await
            }
            Err(error) => vec![Err(error.into())],
        },
    };
    for error in outcomes.into_iter().filter_map(Result::err) {
        tracing::debug!(%error, "a request to cancel could not be sent");
    }
}

async fn over<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
    connecting: impl Future<Output = io::Result<S>>,
    token: &CancelToken,
    name: &str,
    tls: &ClientConfig,
) -> Result<(), Failure> {
    let stream = Lingering(connecting.await?);
    let mut make = MakeRustlsConnect::new(tls.clone());
    let tls = MakeTlsConnect::<Lingering<S>>::make_tls_connect(&mut make, name)?;
    Ok(token.cancel_query_raw(stream, Lingering(tls)).await?)
}

/// A stream whose shutdown waits for the other side's, or a TLS connector that makes such streams.
struct Lingering<T>(T);

impl<S: AsyncRead + Unpin> AsyncRead for Lingering<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, buffer)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Lingering<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        // There is no answer, so a read ends with the connection, which may be reset.
        drop(ready!(self.poll_read(context, &mut ReadBuf::new(&mut [0]))));
        Poll::Ready(Ok(()))
    }
}

impl<S: TlsStream + Unpin> TlsStream for Lingering<S> {
    fn channel_binding(&self) -> ChannelBinding {
        self.0.channel_binding()
    }
}

impl<S, T: TlsConnect<S>> TlsConnect<S> for Lingering<T> {
    type Stream = Lingering<T::Stream>;
    type Error = T::Error;
    type Future = MapOk<T::Future, fn(T::Stream) -> Self::Stream>;

    fn connect(self, stream: S) -> Self::Future {
        self.0.connect(stream).map_ok(Lingering)
    }
}
