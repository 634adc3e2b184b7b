//! The connections between sites: TLS in which both ends prove that they know the store's secret, with a length before each message.
//!
//! Another site has a store of its own, and is in no registry here. So only the connection tells whether it is there.

use crate::{Link, Message, Site, SiteError, tables::ACKNOWLEDGED};
use bytes::{Buf, BytesMut};
use futures_util::{StreamExt, future::join_all, stream::FuturesUnordered};
use outrigger_kernel::{Deadline, Wall, World, within};
use prost::Message as _;
use rustls::{ClientConfig, ServerConfig, pki_types::ServerName};
use std::{convert::Infallible, io, net::SocketAddr, pin::pin, sync::Arc, time::Duration};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::{TcpListener, TcpSocket, TcpStream},
    sync::mpsc,
};
use tokio_rustls::{TlsAcceptor, TlsConnector};

const HANDSHAKE_WITHIN: Duration = Duration::from_secs(5);
/// The pause before a connection is made again, or a port is tried again.
const RETRY: Duration = Duration::from_millis(500);
/// After this silence an end sends an empty message.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(2);
/// After this silence of the other end, the connection is given up.
const IDLE_TIMEOUT: Duration = Duration::from_secs(8);
/// A peer that has acknowledged nothing for this long does not follow this site.
const SERVED_WITHIN: Duration = Duration::from_secs(5);
const MESSAGE_BYTES_MAX: usize = 64 << 20;
const CONNECTIONS_MAX: usize = 256;
/// How many messages wait in each direction.
const QUEUED_MAX: usize = 8;

/// How a site reaches its peers, and they reach it.
#[derive(Debug)]
pub struct Network {
    /// Where it listens.
    pub listen: Option<SocketAddr>,
    /// The peers that it connects to, each with its `host:port`.
    pub addresses: Vec<(String, String)>,
    /// The TLS configuration of its connections, and the name that it expects.
    pub client: (Arc<ClientConfig>, ServerName<'static>),
    /// That of its port.
    pub server: Arc<ServerConfig>,
}

fn explained(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::InvalidData => format!("it has another secret, or is no site ({error})"),
        io::ErrorKind::UnexpectedEof => "it has closed the connection".to_owned(),
        _ => error.to_string(),
    }
}

fn share(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.set_reuseport(true)?;
    socket.bind(address)?;
    socket.listen(128)
}

/// One of the two links to a peer.
#[derive(Clone, Copy)]
struct LinkTarget<'a> {
    peer: &'a String,
    address: &'a String,
    /// Whether this site follows the peer over it, rather than serves it.
    follows: bool,
}

impl Network {
    /// Answers peers. The runtimes of one host share the port, so a peer that connects again gets past one that is frozen.
    pub(crate) async fn listen(&self, site: &Site) -> Infallible {
        let (Some(address), world, mut is_logged) = (self.listen, site.world(), false) else {
            return std::future::pending().await;
        };
        let listener = loop {
            match share(address) {
                Ok(listener) => break listener,
                Err(_) if std::mem::replace(&mut is_logged, true) => {}
                Err(error) => {
                    tracing::warn!(store = site.settings.store, %address, %error, "other sites cannot connect to this one")
                }
            }
            world.sleep(RETRY).await;
        };

        let answer = async |socket: TcpStream| {
            socket.set_nodelay(true).ok()?;
            let accepting = TlsAcceptor::from(Arc::clone(&self.server)).accept(socket);
            let stream =
                within(world, Deadline::after(world, HANDSHAKE_WITHIN), Box::pin(accepting))
                    .await
                    .ok()?
                    .ok()?;
            Some(over(stream, world, |link| site.answer(link)).await)
        };

        let mut open = FuturesUnordered::new();
        loop {
            tokio::select! {
                biased;
                Some(_) = open.next() => {}
                accepted = listener.accept(), if open.len() < CONNECTIONS_MAX => match accepted {
                    Ok((socket, _)) => open.push(Box::pin(answer(socket))),
                    Err(_) => world.sleep(RETRY / 10).await,
                },
            }
        }
    }

    /// Follows each peer that has an address, and serves it unless it has connected for that itself.
    pub(crate) async fn connect(&self, site: &Site) -> Infallible {
        let links = self.addresses.iter().flat_map(|(peer, address)| {
            [true, false].map(|follows| LinkTarget { peer, address, follows })
        });
        let links: Vec<_> = links.collect();
        join_all((0..links.len()).map(|at| Box::pin(self.keep_link(site, links[at])))).await;
        std::future::pending().await
    }

    async fn keep_link(
        &self,
        site: &Site,
        LinkTarget { peer, address, follows }: LinkTarget<'_>,
    ) -> Infallible {
        let world = site.world();
        let mut logged = None;
        // What this link has brought about itself does not count.
        let is_served = async |since: Wall| {
            let acknowledged = site
                .run(|tx, _| async move { tx.peek(&ACKNOWLEDGED, &site.and(peer.clone())).await })
                .await;
            acknowledged.is_ok_and(|acknowledged| {
                acknowledged
                    .map(|acknowledgement| Wall(acknowledgement.at_ms))
                    .is_some_and(|at| at > since && site.space.now().since(at) < SERVED_WITHIN)
            })
        };

        let mut ended = site.space.now();
        loop {
            if !follows && is_served(ended).await {
                world.sleep(KEEP_ALIVE_INTERVAL).await;
                continue;
            }

            let connecting = async {
                let socket = TcpStream::connect(&**address).await?;
                socket.set_nodelay(true)?;
                TlsConnector::from(Arc::clone(&self.client.0))
                    .connect(self.client.1.clone(), socket)
                    .await
            };

            let connected =
                within(world, Deadline::after(world, HANDSHAKE_WITHIN), Box::pin(connecting)).await;
            let why = match connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
                Ok(stream) => {
                    let using = async |link| {
                        // The peer may be about to connect by itself.
                        world.sleep(if follows { Duration::ZERO } else { 2 * RETRY }).await;
                        if !follows && is_served(ended).await {
                            return SiteError::link("it has connected by itself");
                        }
                        site.call(link, peer, follows).await
                    };
                    Box::pin(over(stream, world, using)).await
                }
                Err(error) => format!("{address} cannot be reached: {}", explained(&error)),
            };
            ended = site.space.now();
            if follows {
                site.note_failure(peer, &why).await;
                if logged.replace(why.clone()).as_ref() != Some(&why) {
                    tracing::info!(
                        store = site.settings.store,
                        peer,
                        why,
                        "the link to a site has ended"
                    );
                }
            }
            world.sleep(RETRY).await;
        }
    }
}

/// Runs one end of a link over `stream`, and returns why it has ended.
async fn over<F: Future<Output = SiteError>>(
    stream: impl AsyncRead + AsyncWrite,
    world: &dyn World,
    using: impl FnOnce(Link) -> F,
) -> String {
    let (outgoing, unsent) = mpsc::channel(QUEUED_MAX);
    let (received, incoming) = mpsc::channel(QUEUED_MAX);
    let (reader, writer) = tokio::io::split(stream);
    let mut using = Box::pin(using(Link { outgoing, incoming }));
    let mut writing = pin!(write(writer, unsent, world));
    let mut has_peer_ended = false;
    let reading = tokio::select! {
        biased;
        error = &mut using => {
            drop(using);
            // Its last message says why.
            drop(within(world, Deadline::after(world, RETRY), writing).await);
            return error.to_string();
        }
        Err(error) = read(reader, received, &mut has_peer_ended, world) => error,
        Err(error) = &mut writing => error,
    };

    // What has arrived may say why.
    match within(world, Deadline::after(world, RETRY), using).await {
        Ok(SiteError::Link(why)) if has_peer_ended => why,
        _ => explained(&reading),
    }
}

async fn read(
    reader: impl AsyncRead,
    received: mpsc::Sender<Message>,
    has_peer_ended: &mut bool,
    world: &dyn World,
) -> io::Result<Infallible> {
    let mut reader = pin!(reader);
    let mut buffer = BytesMut::new();
    loop {
        let length = buffer.first_chunk().map(|length| u32::from_be_bytes(*length) as usize);
        match length {
            Some(length) if length > MESSAGE_BYTES_MAX => {
                return Err(io::Error::other("it has sent a message that is too large"));
            }
            Some(length) if buffer.len() >= 4 + length => {
                buffer.advance(4);
                let message =
                    Message::decode(buffer.split_to(length).freeze()).map_err(io::Error::other)?;
                *has_peer_ended |= message.is_end();
                if length > 0 {
                    drop(received.send(message).await);
                }
            }
            _ => {
                buffer.reserve(16 << 10);
                let count = within(
                    world,
                    Deadline::after(world, IDLE_TIMEOUT),
                    reader.read_buf(&mut buffer),
                )
                .await;
                if count.map_err(|_| io::Error::other("it has fallen silent"))?? == 0 {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
            }
        }
    }
}

async fn write(
    writer: impl AsyncWrite,
    mut unsent: mpsc::Receiver<Message>,
    world: &dyn World,
) -> io::Result<()> {
    let mut writer = pin!(writer);
    while let Some(message) =
        within(world, Deadline::after(world, KEEP_ALIVE_INTERVAL), unsent.recv())
            .await
            .unwrap_or(Some(Message::default()))
    {
        let mut frame =
            u32::try_from(message.encoded_len()).map_err(io::Error::other)?.to_be_bytes().to_vec();
        message.encode(&mut frame).map_err(io::Error::other)?;
        writer.write_all(&frame).await?;
        writer.flush().await?;
    }
    writer.shutdown().await
}
