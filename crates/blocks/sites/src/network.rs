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

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause before a connection is made again, or a port is tried again.
const RETRY_DELAY: Duration = Duration::from_millis(500);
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
/// The size of the length before each message.
const LENGTH_BYTES: usize = size_of::<u32>();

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

fn bind_shared(address: SocketAddr) -> io::Result<TcpListener> {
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
    role: Role,
}

/// What this site does over a link.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    /// It reads the log of the peer.
    Follow,
    /// It sends its own log.
    Serve,
}

impl Network {
    /// Answers peers. The runtimes of one host share the port, so a peer that connects again gets past one that is frozen.
    pub(crate) async fn listen(&self, site: &Site) -> Infallible {
        let Some(address) = self.listen else { std::future::pending().await };
        let world = site.world();

        let mut is_logged = false;
        let listener = loop {
            match bind_shared(address) {
                Ok(listener) => break listener,
                Err(_) if is_logged => {}
                Err(error) => {
                    is_logged = true;
                    tracing::warn!(store = site.settings.store, %address, %error, "other sites cannot connect to this one")
                }
            }
            world.sleep(RETRY_DELAY).await;
        };

        let answer = async |socket: TcpStream| {
            socket.set_nodelay(true).ok()?;
            let accepting = TlsAcceptor::from(Arc::clone(&self.server)).accept(socket);
            let due = Deadline::after(world, HANDSHAKE_TIMEOUT);
            let stream = within(world, due, Box::pin(accepting)).await.ok()?.ok()?;
            Some(run_link(stream, world, |link| site.answer(link)).await)
        };

        let mut open = FuturesUnordered::new();
        loop {
            tokio::select! {
                biased;
                Some(_) = open.next() => {}
                accepted = listener.accept(), if open.len() < CONNECTIONS_MAX => match accepted {
                    Ok((socket, _)) => open.push(Box::pin(answer(socket))),
                    Err(_) => world.sleep(RETRY_DELAY / 10).await,
                },
            }
        }
    }

    /// Follows each peer that has an address, and serves it unless it has connected for that itself.
    pub(crate) async fn connect(&self, site: &Site) -> Infallible {
        let links = self.addresses.iter().flat_map(|(peer, address)| {
            [Role::Follow, Role::Serve].map(|role| LinkTarget { peer, address, role })
        });
        let links: Vec<_> = links.collect();
        join_all((0..links.len()).map(|at| Box::pin(self.keep_link(site, links[at])))).await;
        std::future::pending().await
    }

    async fn keep_link(
        &self,
        site: &Site,
        LinkTarget { peer, address, role }: LinkTarget<'_>,
    ) -> Infallible {
        let world = site.world();
        let follows = role == Role::Follow;
        let mut logged_reason = None;

        // What this link has brought about itself does not count.
        let is_served = async |since: Wall| {
            let acknowledged = site
                .run(|tx, _| async move { tx.peek(&ACKNOWLEDGED, &site.and(peer.clone())).await })
                .await;
            let Ok(Some(acknowledgement)) = acknowledged else { return false };
            let at = Wall(acknowledgement.at_ms);
            at > since && site.space.now().since(at) < SERVED_WITHIN
        };

        let mut ended_at = site.space.now();
        loop {
            if !follows && is_served(ended_at).await {
                world.sleep(KEEP_ALIVE_INTERVAL).await;
                continue;
            }

            let connecting = async {
                let socket = TcpStream::connect(&**address).await?;
                socket.set_nodelay(true)?;
                let (config, server_name) = &self.client;
                TlsConnector::from(Arc::clone(config)).connect(server_name.clone(), socket).await
            };

            let connected =
                within(world, Deadline::after(world, HANDSHAKE_TIMEOUT), Box::pin(connecting))
                    .await;
            let why = match connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
                Ok(stream) => {
                    let using = async |link| {
                        // The peer may be about to connect by itself.
                        world.sleep(if follows { Duration::ZERO } else { 2 * RETRY_DELAY }).await;
                        if !follows && is_served(ended_at).await {
                            return SiteError::link("it has connected by itself");
                        }
                        site.call(link, peer, follows).await
                    };
                    Box::pin(run_link(stream, world, using)).await
                }
                Err(error) => format!("{address} cannot be reached: {}", explained(&error)),
            };

            ended_at = site.space.now();
            if follows {
                site.note_failure(peer, &why).await;
                if logged_reason.replace(why.clone()).as_ref() != Some(&why) {
                    tracing::info!(
                        store = site.settings.store,
                        peer,
                        why,
                        "the link to a site has ended"
                    );
                }
            }
            world.sleep(RETRY_DELAY).await;
        }
    }
}

/// Runs one end of a link over `stream`, and returns why it has ended.
async fn run_link<F: Future<Output = SiteError>>(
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

    let broken = tokio::select! {
        biased;
        error = &mut using => {
            drop(using);
            // Its last message says why.
            drop(within(world, Deadline::after(world, RETRY_DELAY), writing).await);
            return error.to_string();
        }
        Err(error) = read(reader, received, &mut has_peer_ended, world) => error,
        Err(error) = &mut writing => error,
    };

    // What has arrived may say why.
    match within(world, Deadline::after(world, RETRY_DELAY), using).await {
        Ok(SiteError::Link(why)) if has_peer_ended => why,
        _ => explained(&broken),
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
            Some(length) if buffer.len() >= LENGTH_BYTES + length => {
                buffer.advance(LENGTH_BYTES);
                let message =
                    Message::decode(buffer.split_to(length).freeze()).map_err(io::Error::other)?;
                *has_peer_ended |= message.is_end();
                // An empty message only shows that the other end is there.
                if length > 0 {
                    drop(received.send(message).await);
                }
            }
            _ => {
                buffer.reserve(16 << 10);
                let due = Deadline::after(world, IDLE_TIMEOUT);
                let Ok(count) = within(world, due, reader.read_buf(&mut buffer)).await else {
                    return Err(io::Error::other("it has fallen silent"));
                };
                if count? == 0 {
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
    loop {
        let due = Deadline::after(world, KEEP_ALIVE_INTERVAL);
        let message = match within(world, due, unsent.recv()).await {
            Ok(Some(message)) => message,
            Ok(None) => break,
            // Without a keep-alive, the other end would take a quiet link for a dead one.
            Err(_) => Message::default(),
        };

        let length = u32::try_from(message.encoded_len()).map_err(io::Error::other)?;
        let mut frame = length.to_be_bytes().to_vec();
        message.encode(&mut frame).map_err(io::Error::other)?;
        writer.write_all(&frame).await?;
        writer.flush().await?;
    }
    writer.shutdown().await
}
