//! Binds listening ports. A port in use is either an error that names its holder, or a reason to take the next one.

use crate::{
    app::{AppSettings, PortSettings},
    listen::Port,
};
use outrigger_command::failure::{Exit, Failure};
use outrigger_platform as platform;
use parking_lot::Mutex;
use socket2::{Domain, Protocol, Socket, Type};
use std::{
    collections::BTreeSet,
    io::ErrorKind,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener},
};

/// How many ports after a taken one are tried.
const FORWARD_MAX: u16 = 200;

/// What to do when a port is taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WhenTaken {
    /// Fail: the process that started this one relies on this port.
    Fail,
    /// Take the next free one, unless exactly this one was asked for.
    Forward,
}

/// The ports that a default port must skip: those that this process has bound, and those that are configured for
/// something else.
#[derive(Debug, Default)]
pub struct ReservedPorts(Mutex<BTreeSet<u16>>);

impl ReservedPorts {
    /// Reserves the ports that `app` configures: its own and those of its APIs.
    pub fn reserve(&self, app: &AppSettings) {
        let PortSettings { http, grpc, public, metrics, .. } = &app.ports;
        let served = [Some(http), Some(grpc), public.as_ref(), metrics.as_ref()];
        let served = served.into_iter().flatten().filter(|port| port.explicit);
        let app_port = app.channel.as_ref().and_then(|channel| channel.port);
        self.0.lock().extend(served.map(|port| port.number).chain(app_port));
    }
}

/// Bound sockets of one port.
#[derive(Debug)]
pub struct Bound {
    /// One socket per address.
    pub sockets: Vec<TcpListener>,
    /// The port they are bound to.
    pub port: u16,
    /// The port that was wanted but taken, and the process that has it.
    pub moved_from: Option<(u16, Option<platform::Holder>)>,
}

impl Bound {
    /// The sockets, ready to take connections.
    ///
    /// # Errors
    /// When one cannot be listened on.
    pub fn listeners(self) -> Result<Vec<tokio::net::TcpListener>, Failure> {
        let listeners = self.sockets.into_iter().map(tokio::net::TcpListener::from_std);
        listeners.collect::<Result<_, _>>().map_err(|error| {
            Failure::new("OUTR-0005", Exit::Failed, "a port cannot be listened on").why(error)
        })
    }
}

/// Binds `port` on every one of `addresses`.
///
/// # Errors
/// When the port is taken (and may not be moved), or an address cannot be used.
pub fn bind(
    addresses: &[IpAddr],
    port: &Port,
    when_taken: WhenTaken,
    ours: &ReservedPorts,
) -> Result<Bound, Failure> {
    let may_move = when_taken == WhenTaken::Forward && !port.explicit && port.number != 0;
    let mut ours = ours.0.lock();
    let bound = if may_move {
        bind_next(addresses, port, &ours)?
    } else {
        bind_all(addresses, port.number).map_err(|error| refused(port, error))?
    };
    ours.insert(bound.port);
    Ok(bound)
}

/// Keeps the system from giving `port` to an outgoing connection, which would block it for a minute after its end. Connections
/// to it are still refused.
pub fn hold(address: IpAddr, port: u16) -> std::io::Result<Socket> {
    bound_socket(SocketAddr::new(address, port), false)
}

/// Binds the first port from `port` on that is free and not one of `ours`.
fn bind_next(addresses: &[IpAddr], port: &Port, ours: &BTreeSet<u16>) -> Result<Bound, Failure> {
    let mut held = None;
    let next = (0..=FORWARD_MAX).filter_map(|step| port.number.checked_add(step));
    for number in next.filter(|number| !ours.contains(number)).chain([0]) {
        match bind_all(addresses, number) {
            Ok(bound) => {
                let moved_from = held.map(|number| (number, platform::holder(number)));
                return Ok(Bound { moved_from, ..bound });
            }
            Err((ErrorKind::AddrInUse, _)) => held = held.or(Some(number)),
            Err(error) => return Err(refused(port, error)),
        }
    }
    Err(taken(port))
}

fn bind_all(addresses: &[IpAddr], number: u16) -> Result<Bound, (ErrorKind, String)> {
    let loopback_only = addresses == [IpAddr::V4(Ipv4Addr::LOCALHOST)];
    let mut sockets = Vec::with_capacity(addresses.len() + 1);
    let mut port = number;
    let mut missing = None;
    for address in addresses {
        let at = SocketAddr::new(*address, port);
        let failed = |error: std::io::Error| (error.kind(), format!("{at}: {error}"));
        match listen(at, addresses.len() > 1) {
            Ok(socket) => {
                port = socket.local_addr().map_err(failed)?.port();
                sockets.push(socket);
            }
            // Command lines written for many machines list ::1, which not every machine has.
            Err(error) if at.is_ipv6() && is_address_missing(&error) => {
                missing = Some(failed(error))
            }
            Err(error) => return Err(failed(error)),
        }
    }

    // Some clients try ::1 first for "localhost", so bind it too if the machine has it.
    if loopback_only {
        sockets.extend(listen((Ipv6Addr::LOCALHOST, port).into(), true).ok());
    }
    match missing {
        Some(missing) if sockets.is_empty() => Err(missing),
        _ => Ok(Bound { sockets, port, moved_from: None }),
    }
}

/// Whether `error` means that the machine lacks the address or its address family.
fn is_address_missing(error: &std::io::Error) -> bool {
    error.kind() == ErrorKind::AddrNotAvailable
        || error.raw_os_error() == Some(nix::errno::Errno::EAFNOSUPPORT as i32)
}

/// A listening socket with the largest backlog that the system allows.
fn listen(at: SocketAddr, is_one_of_several: bool) -> std::io::Result<TcpListener> {
    let socket = bound_socket(at, is_one_of_several)?;
    socket.listen(i32::MAX)?;
    socket.set_nonblocking(true)?;
    Ok(socket.into())
}

/// If it is one of several, an IPv6 socket is IPv6-only.
fn bound_socket(at: SocketAddr, is_one_of_several: bool) -> std::io::Result<Socket> {
    platform::ensure_port_is_unshared(at)?;
    let socket = Socket::new(Domain::for_address(at), Type::STREAM, Some(Protocol::TCP))?;
    if at.is_ipv6() {
        socket.set_only_v6(is_one_of_several)?;
    }
    // Connections in TIME_WAIT must not block a restart.
    socket.set_reuse_address(true)?;
    socket.bind(&at.into())?;
    Ok(socket)
}

fn taken(port: &Port) -> Failure {
    let failure =
        Failure::new("OUTR-0004", Exit::Failed, format!("port {} is in use", port.number))
            .at(format!("--{}", port.flag));
    let failure = match platform::holder(port.number) {
        Some(holder) => failure.why(format!("{holder} listens there")),
        None => failure.why("another process listens there; it may belong to another user"),
    };
    failure.help(format!(
        "choose another port with --{0} (0 takes any free one), or stop that process",
        port.flag
    ))
}

fn refused(port: &Port, (kind, reason): (ErrorKind, String)) -> Failure {
    if kind == ErrorKind::AddrInUse {
        return taken(port);
    }

    let failure =
        Failure::new("OUTR-0005", Exit::Failed, format!("cannot listen on port {}", port.number))
            .at(format!("--{}", port.flag))
            .why(reason);
    match kind {
        ErrorKind::PermissionDenied => {
            failure.help("ports below 1024 need privileges; choose a higher one")
        }
        ErrorKind::AddrNotAvailable => failure.help("the address does not belong to this machine"),
        _ => failure,
    }
}

#[cfg(test)]
mod tests {
    use super::{ReservedPorts, WhenTaken, bind};
    use crate::{
        Layers, Origin,
        app::{AppSettings, Port},
        row,
    };
    use std::{
        net::{IpAddr, Ipv4Addr, TcpListener},
        time::Duration,
    };

    const LOCAL: [IpAddr; 1] = [IpAddr::V4(Ipv4Addr::LOCALHOST)];

    fn taken() -> (TcpListener, u16) {
        let socket = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = socket.local_addr().unwrap().port();
        (socket, port)
    }

    #[test]
    fn a_taken_port_names_its_holder_and_flag() {
        let (_socket, number) = taken();
        let port = Port { number, explicit: false, flag: "dapr-http-port" };
        let failure = bind(&LOCAL, &port, WhenTaken::Fail, &ReservedPorts::default()).unwrap_err();
        let text = failure.to_string();
        assert_eq!(failure.code(), "OUTR-0004");
        assert!(text.contains(&format!("process {}", std::process::id())), "{text}");
        assert!(text.contains("--dapr-http-port"), "{text}");
    }

    #[test]
    fn a_default_port_moves_and_an_explicit_one_does_not() {
        let (_socket, number) = taken();
        let default = Port { number, explicit: false, flag: "dapr-http-port" };
        let bound = bind(&LOCAL, &default, WhenTaken::Forward, &ReservedPorts::default()).unwrap();
        assert_ne!(bound.port, number);
        assert_eq!(bound.moved_from.map(|(from, _)| from), Some(number));
        let explicit_port = Port { explicit: true, ..default };
        assert_eq!(
            bind(&LOCAL, &explicit_port, WhenTaken::Forward, &ReservedPorts::default())
                .unwrap_err()
                .code(),
            "OUTR-0004"
        );
    }

    #[test]
    fn a_held_port_refuses_connections_and_can_be_served_later() {
        let held = super::hold(LOCAL[0], 0).unwrap();
        let at = held.local_addr().unwrap().as_socket().unwrap();
        assert!(std::net::TcpStream::connect(at).is_err());
        let port = Port { number: at.port(), explicit: true, flag: "dapr-internal-grpc-port" };
        bind(&LOCAL, &port, WhenTaken::Fail, &ReservedPorts::default()).unwrap();
    }

    #[test]
    fn zero_takes_any_and_all_addresses_share_it() {
        let port = Port { number: 0, explicit: true, flag: "dapr-http-port" };
        let bound = bind(&LOCAL, &port, WhenTaken::Fail, &ReservedPorts::default()).unwrap();
        assert!(bound.port > 0);
        for socket in &bound.sockets {
            assert_eq!(socket.local_addr().unwrap().port(), bound.port);
        }
    }

    #[test]
    fn ipv4_and_ipv6_wildcards_share_a_port() {
        let everywhere = ["0.0.0.0".parse().unwrap(), "::".parse().unwrap()];
        let port = Port { number: 0, explicit: true, flag: "dapr-http-port" };
        let bound = bind(&everywhere, &port, WhenTaken::Fail, &ReservedPorts::default()).unwrap();
        let reached = std::net::TcpStream::connect(("127.0.0.1", bound.port));
        assert!(reached.is_ok());
    }

    /// A default backlog of 128 makes some clients of a burst wait a second, or fail.
    #[test]
    fn a_burst_of_clients_is_queued() {
        let port = Port { number: 0, explicit: true, flag: "dapr-http-port" };
        let bound = bind(&LOCAL, &port, WhenTaken::Fail, &ReservedPorts::default()).unwrap();
        let allowed = std::fs::read_to_string("/proc/sys/net/core/somaxconn").unwrap();
        let clients = allowed.trim().parse::<usize>().unwrap().min(300);
        let at = std::net::SocketAddr::from((Ipv4Addr::LOCALHOST, bound.port));
        let connect = |_| std::net::TcpStream::connect_timeout(&at, Duration::from_secs(10));
        let connected: Vec<_> = (0..clients).map(connect).collect();
        let queued = connected.iter().filter(|client| client.is_ok()).count();
        assert_eq!(queued, clients);
    }

    #[test]
    fn our_own_ports_are_skipped_without_a_notice() {
        let (socket, number) = taken();
        drop(socket);
        let default = Port { number, explicit: false, flag: "dapr-http-port" };
        let ours = ReservedPorts::default();
        let first = bind(&LOCAL, &default, WhenTaken::Forward, &ours).unwrap();
        let second = bind(&LOCAL, &default, WhenTaken::Forward, &ours).unwrap();
        assert!(second.port > first.port);
        assert!(second.moved_from.is_none_or(|(from, _)| from != number));
    }

    #[test]
    fn a_default_port_skips_reserved_ports() {
        let (socket, number) = taken();
        drop(socket);
        let mut layers = Layers::default();
        for (key, port) in [("grpc.port", number), ("app.port", number + 1)] {
            layers.set(row(key), vec![port.to_string()], Origin::Flag("test".into())).unwrap();
        }
        let ours = ReservedPorts::default();
        ours.reserve(&AppSettings::read(&layers, "app", false).unwrap());
        let default = Port { number, explicit: false, flag: "dapr-http-port" };
        assert!(bind(&LOCAL, &default, WhenTaken::Forward, &ours).unwrap().port > number + 1);
        let named = Port { explicit: true, ..default };
        assert_eq!(bind(&LOCAL, &named, WhenTaken::Forward, &ours).unwrap().port, number);
    }

    #[test]
    fn an_address_of_another_machine_is_rejected() {
        let foreign = ["192.0.2.1".parse().unwrap()];
        let port = Port { number: 0, explicit: true, flag: "dapr-http-port" };
        let failure =
            bind(&foreign, &port, WhenTaken::Forward, &ReservedPorts::default()).unwrap_err();
        assert_eq!(failure.code(), "OUTR-0005");
    }
}
