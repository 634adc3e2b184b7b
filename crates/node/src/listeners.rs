//! The listeners of one app, all bound before any is served, so that a port in use stops the start cleanly.

use outrigger_command::{
    failure::{Exit, Failure},
    running::socket_name,
};
use outrigger_server::Listener;
use outrigger_settings::{
    app::{AppSettings, Port},
    ports::{Bound, ReservedPorts, WhenTaken, bind},
};
use std::{net::IpAddr, os::unix::fs::PermissionsExt, path::Path};

/// Where an app's APIs are served.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ports {
    /// The HTTP API.
    pub http: u16,
    /// The gRPC API.
    pub grpc: u16,
    /// Metrics.
    pub metrics: Option<u16>,
    /// Notices about ports that were taken and replaced by others.
    pub moved: Vec<String>,
}

/// The listeners of one app.
pub(super) struct Listeners {
    pub(super) http: Vec<Listener>,
    pub(super) grpc: Vec<Listener>,
    pub(super) public: Vec<Listener>,
    pub(super) metrics: Vec<tokio::net::TcpListener>,
    pub(super) ports: Ports,
}

impl Listeners {
    pub(super) fn open(
        settings: &AppSettings,
        when_taken: WhenTaken,
        ours: &ReservedPorts,
    ) -> Result<Self, Failure> {
        let wanted = &settings.ports;
        let mut moved = Vec::new();
        let mut open = |addresses: &[IpAddr], port: &Port| {
            let bound = bind(addresses, port, when_taken, ours)?;
            moved.extend(note(&bound, port));
            Ok::<_, Failure>((bound.port, bound.listeners()?))
        };
        let metrics = wanted.metrics.as_ref().map(|port| open(&[wanted.metrics_address], port));
        let (metrics_port, metrics) = metrics.transpose()?.unzip();
        let public = wanted.public.as_ref().map(|port| open(&[wanted.public_address], port));
        let (_, public) = public.transpose()?.unwrap_or_default();
        let tcp = |all: Vec<_>| all.into_iter().map(Listener::Tcp).collect();
        let (http, grpc) = match &wanted.sockets {
            Some(folder) => {
                let socket = |api| unix(folder, &socket_name(&settings.id, api));
                ((0, vec![socket("http")?]), (0, vec![socket("grpc")?]))
            }
            None => {
                let http = open(&wanted.addresses, &wanted.http)?;
                let grpc = open(&wanted.addresses, &wanted.grpc)?;
                ((http.0, tcp(http.1)), (grpc.0, tcp(grpc.1)))
            }
        };

        Ok(Self {
            ports: Ports { http: http.0, grpc: grpc.0, metrics: metrics_port, moved },
            http: http.1,
            grpc: grpc.1,
            public: tcp(public),
            metrics: metrics.unwrap_or_default(),
        })
    }
}

fn note(bound: &Bound, port: &Port) -> Option<String> {
    let (from, holder) = bound.moved_from.as_ref()?;
    let holder = holder.as_ref().map_or_else(|| "another process".to_owned(), ToString::to_string);
    let to = bound.port;
    let flag = port.flag;
    Some(format!("port {from} is held by {holder}; using {to} instead (--{flag} chooses)"))
}

fn unix(folder: &Path, name: &str) -> Result<Listener, Failure> {
    let path = folder.join(name);
    let failed = |error: std::io::Error| {
        Failure::new("OUTR-0005", Exit::Failed, format!("cannot listen on {}", path.display()))
            .at("--unix-domain-socket")
            .why(error)
    };
    std::fs::create_dir_all(folder).map_err(failed)?;

    // A stale socket file of a killed runtime refuses connections; a socket that accepts them is in use.
    if path.exists() {
        if std::os::unix::net::UnixStream::connect(&path).is_ok() {
            return Err(failed(std::io::ErrorKind::AddrInUse.into()));
        }
        std::fs::remove_file(&path).map_err(failed)?;
    }
    let listener = tokio::net::UnixListener::bind(&path).map_err(failed)?;
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o660)).map_err(failed)?;
    Ok(Listener::Unix(listener))
}
