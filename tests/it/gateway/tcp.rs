//! `TCPRoute` and `TLSRoute`, with real clients, and with servers that the tests play by hand.

use super::{await_problem, curl, listeners, own};
use anyhow::Result;
use outrigger_tests::{
    Folder, Node, Start, eventually, http, ports,
    servers::{self, Postgres, Process, Redis},
    wait::SOON,
};
use serde_json::{Value, json};
use std::{
    fs,
    io::{BufRead, BufReader, ErrorKind, Read, Write},
    net::{Shutdown, TcpListener, TcpStream},
    process::{Child, ChildStdout, Command, Stdio},
};

/// A `Gateway` with a TCP listener at each of `ports`.
fn gateway(ports: &[u16]) -> String {
    let listener =
        |port: &u16| json!({"name": format!("p{port}"), "port": port, "protocol": "TCP"});
    listeners(&json!({}), &json!({"listeners": Value::from_iter(ports.iter().map(listener))}))
}

/// The route `rPORT` to local ports with their weights, and its policy.
fn route(port: u16, backends: &[(u16, u32)], policy: &str) -> String {
    let name = format!("r{port}");
    let backend =
        |(port, weight): &(u16, u32)| json!({"name": "127.0.0.1", "port": port, "weight": weight});
    let document = json!({
        "apiVersion": "gateway.networking.k8s.io/v1",
        "kind": "TCPRoute",
        "metadata": {"name": name, "annotations": {"outrigger.dev/policy": name}},
        "spec": {
            "parentRefs": [{"name": "g", "port": port}],
            "rules": [{"backendRefs": Value::from_iter(backends.iter().map(backend))}],
        },
    });
    format!("---\n{document}\n{}", own("RoutePolicy", &name, policy))
}

const DEFAULTS: &str = "{connections: {}}";

/// Returns once `routes` are in force, which a further port shows by rejecting a connection.
fn reload(node: &Node, ports: &[u16], routes: &str) -> Result<()> {
    let marker = ports::free();
    let to_nobody = format!(
        "---\n{{apiVersion: gateway.networking.k8s.io/v1, kind: TCPRoute, metadata: {{name: marker}}, \
         spec: {{parentRefs: [{{name: g, port: {marker}}}], rules: [{{backendRefs: [{{name: localhost, port: 1, weight: 0}}]}}]}}}}\n"
    );
    let text = gateway(&[ports, &[marker]].concat()) + routes + &to_nobody;
    fs::rename(node.home.write("new", &text)?, node.home.join("resources/routes.yaml"))?;
    eventually("the reload", || is_rejected(marker).then_some(()));
    Ok(())
}

fn connect(port: u16) -> Result<TcpStream> {
    let socket = TcpStream::connect(("127.0.0.1", port))?;
    socket.set_read_timeout(Some(SOON))?;
    Ok(socket)
}

fn is_reset(socket: &mut TcpStream) -> bool {
    socket.read(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::ConnectionReset)
}

/// The reset may arrive before `connect` has returned.
fn is_rejected(port: u16) -> bool {
    match TcpStream::connect(("127.0.0.1", port)) {
        Ok(mut socket) => socket.set_read_timeout(Some(SOON)).is_ok() && is_reset(&mut socket),
        Err(error) => error.kind() == ErrorKind::ConnectionReset,
    }
}

fn passes(from: &mut TcpStream, to: &mut TcpStream) -> bool {
    let mut byte = [0];
    from.write_all(b"x").is_ok() && to.read_exact(&mut byte).is_ok() && byte == *b"x"
}

fn await_metric(node: &Node, name: &str, label: &str, value: u32) {
    eventually(name, || {
        let text = http::send(node.ports.metrics, "GET", "/metrics", &[], b"").ok()?.text();
        let is_wanted = |line: &str| {
            line.starts_with(name) && line.contains(label) && line.ends_with(&format!(" {value}"))
        };
        text.lines().any(is_wanted).then_some(())
    });
}

struct Backend {
    port: u16,
    listener: TcpListener,
}

impl Backend {
    fn at(port: u16) -> Result<Self> {
        let listener = TcpListener::bind(("127.0.0.1", port))?;
        listener.set_nonblocking(true)?;
        Ok(Self { port, listener })
    }

    fn try_accept(&self) -> Option<TcpStream> {
        let (socket, _) = self.listener.accept().ok()?;
        socket.set_nonblocking(false).unwrap();
        socket.set_read_timeout(Some(SOON)).unwrap();
        Some(socket)
    }

    fn accept(&self) -> TcpStream {
        eventually("a connection at the backend", || self.try_accept())
    }
}

/// A command-line client that keeps its connection.
struct Session {
    child: Child,
    output: BufReader<ChildStdout>,
}

impl Session {
    fn start(program: &str, arguments: &str) -> Result<Self> {
        let mut command = Command::new(program);
        command.args(arguments.split(' ')).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn()?;
        Ok(Self { output: BufReader::new(child.stdout.take().unwrap()), child })
    }

    /// The number that the server responds with.
    fn ask(&mut self, line: &str) -> Result<u64> {
        writeln!(self.child.stdin.as_mut().unwrap(), "{line}")?;
        let mut response = String::new();
        self.output.read_line(&mut response)?;
        Ok(response.trim().parse()?)
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        // It closes the input first, which ends the client.
        drop(self.child.wait());
    }
}

#[test]
fn psql_and_redis_cli_keep_their_connections_through_reloads() -> Result<()> {
    let postgres = Postgres::shared()?;
    let redis = Redis::shared()?;
    let ports = [ports::free(), ports::free()];
    let routes = |policy: &str| {
        route(ports[0], &[(postgres.port, 1)], policy)
            + &route(ports[1], &[(redis.port, 1)], policy)
    };
    let node = Start::gateway(ports::free(), &(gateway(&ports) + &routes(DEFAULTS))).ready()?;

    let mut psql =
        Session::start("psql", &format!("-XAtq -h 127.0.0.1 -p {} -U postgres", ports[0]))?;
    let mut cli = Session::start("redis-cli", &format!("-p {}", ports[1]))?;
    let mut identify =
        || anyhow::Ok([psql.ask("select pg_backend_pid();")?, cli.ask("client id")?]);
    let before = identify()?;

    reload(&node, &ports, &routes("{connections: {drainTimeout: 0s}}"))?;
    reload(&node, &ports, &routes("{connections: {drainTimeout: 0s, maxOpen: 5}}"))?;
    assert_eq!(identify()?, before);
    await_metric(
        &node,
        "outrigger_gateway_open_connections",
        &format!("TCPRoute/r{}", ports[0]),
        1,
    );
    Ok(())
}

#[test]
fn connections_follow_weights_and_avoid_a_backend_while_it_is_down() -> Result<()> {
    let port = ports::free();
    let backends =
        [Backend::at(ports::free())?, Backend::at(ports::free())?, Backend::at(ports::free())?];
    let late = ports::free();
    let weights = [(backends[0].port, 3), (backends[1].port, 1), (backends[2].port, 0)];
    let node =
        Start::gateway(ports::free(), &(gateway(&[port]) + &route(port, &weights, DEFAULTS)))
            .ready()?;
    let spread = |count: usize| {
        let mut taken = [0; 3];
        for _ in 0..count {
            let _client = connect(port).unwrap();
            let find = || backends.iter().position(|backend| backend.try_accept().is_some());
            taken[eventually("a backend", find)] += 1;
        }
        taken
    };
    assert_eq!(spread(16), [12, 4, 0]);

    reload(&node, &[port], &route(port, &[(late, 9), (backends[1].port, 1)], DEFAULTS))?;
    assert_eq!(spread(6), [0, 6, 0]);
    await_problem(&node, &format!("127.0.0.1:{late} of TCPRoute/r{port} is down"));

    // Probes alone find that it is back, and that it is down again.
    let late = Backend::at(late)?;
    reload(
        &node,
        &[port],
        &route(port, &[(late.port, 1)], "{connections: {healthCheck: {interval: 100ms}}}"),
    )?;
    let label = format!("TCPRoute/r{port}");
    drop(late.accept());
    await_metric(&node, "outrigger_gateway_backends_down", &label, 0);
    drop(late);
    await_metric(&node, "outrigger_gateway_backends_down", &label, 1);
    assert!(is_rejected(port));
    Ok(())
}

#[test]
fn the_share_of_a_missing_service_is_rejected() -> Result<()> {
    let port = ports::free();
    let backend = Backend::at(ports::free())?;
    // As the controller writes it. Both names lead to the backend, so only the annotation can cause a rejection.
    let resolved = json!({"missing": ["localhost"]}).to_string();
    let route = json!({
        "apiVersion": "gateway.networking.k8s.io/v1",
        "kind": "TCPRoute",
        "metadata": {"name": "db", "annotations": {"outrigger.dev/resolved": resolved}},
        "spec": {"rules": [{"backendRefs": [
            {"name": "127.0.0.1", "port": backend.port, "weight": 1},
            {"name": "localhost", "port": backend.port, "weight": 3},
        ]}]},
    });
    let routes = format!("{}---\n{route}\n", gateway(&[port]));
    let node = Start::gateway(ports::free(), &routes).ready()?;

    // A reset may arrive before `connect` has returned.
    let _clients = [(); 8].map(|()| connect(port));
    let _accepted = [backend.accept(), backend.accept()];
    await_metric(&node, "outrigger_gateway_connections", "no_backend", 6);
    assert!(backend.try_accept().is_none());
    Ok(())
}

#[test]
fn a_server_may_speak_first_and_each_kind_of_end_reaches_the_other_side() -> Result<()> {
    let port = ports::free();
    let backend = Backend::at(ports::free())?;
    let routes = gateway(&[port]) + &route(port, &[(backend.port, 1)], DEFAULTS);
    let _node = Start::gateway(ports::free(), &routes).ready()?;

    let mut client = connect(port)?;
    let mut server = backend.accept();
    assert!(passes(&mut server, &mut client));
    client.shutdown(Shutdown::Write)?;
    assert_eq!(server.read(&mut [0])?, 0);
    assert!(passes(&mut server, &mut client));
    drop(server);
    assert_eq!(client.read(&mut [0])?, 0);

    let mut client = connect(port)?;
    let mut server = backend.accept();
    assert!(passes(&mut client, &mut server));
    socket2::SockRef::from(&server).set_linger(Some(std::time::Duration::ZERO))?;
    drop(server);
    assert!(is_reset(&mut client));
    Ok(())
}

/// Whatever waits in its sockets reaches the receiver unseen, while the idle time runs.
#[test]
#[cfg(target_os = "linux")]
fn the_gateway_reads_little_ahead_of_a_slow_receiver() -> Result<()> {
    const AHEAD_BYTES_MAX: u64 = 1 << 20;
    let port = ports::free();
    let backend = Backend::at(ports::free())?;
    let routes = gateway(&[port]) + &route(port, &[(backend.port, 1)], DEFAULTS);
    let node = Start::gateway(ports::free(), &routes).ready()?;

    let client = connect(port)?;
    let server = backend.accept();
    for mut sender in [&client, &server] {
        sender.set_write_timeout(Some(std::time::Duration::from_millis(100)))?;
        while sender.write_all(&[0; 4096]).is_ok() {}
    }

    let metrics = http::send(node.ports.metrics, "GET", "/metrics", &[], b"")?.text();
    let counters =
        metrics.lines().filter(|line| line.starts_with("outrigger_gateway_relayed_bytes"));
    let counters = Vec::from_iter(counters);
    assert_eq!(counters.len(), 2);
    for counter in counters {
        let bytes: u64 = counter.rsplit(' ').next().unwrap().parse()?;
        assert!(bytes < AHEAD_BYTES_MAX, "{counter}");
    }
    Ok(())
}

#[test]
fn a_killed_gateway_leaves_no_stream_that_looks_complete() -> Result<()> {
    let port = ports::free();
    let backend = Backend::at(ports::free())?;
    let routes = gateway(&[port]) + &route(port, &[(backend.port, 1)], DEFAULTS);
    let mut node = Start::gateway(ports::free(), &routes).ready()?;

    let mut client = connect(port)?;
    let mut server = backend.accept();
    assert!(passes(&mut client, &mut server));
    node.kill()?;
    assert!(is_reset(&mut client) && is_reset(&mut server));
    Ok(())
}

#[test]
fn limits_apply_to_open_connections_and_a_removed_route_drains() -> Result<()> {
    let port = ports::free();
    let backend = Backend::at(ports::free())?;
    let with = |policy: &str| route(port, &[(backend.port, 1)], policy);
    let routes = gateway(&[port]) + &with("{connections: {maxOpen: 1, drainTimeout: 1h}}");
    let node = Start::gateway(ports::free(), &routes).ready()?;

    let mut client = connect(port)?;
    let mut server = backend.accept();
    assert!(is_rejected(port));
    await_problem(&node, "tcp-route-full");

    // The route is back before the connection has drained, and now has an idle timeout.
    reload(&node, &[port], "")?;
    eventually("the end of the port", || TcpStream::connect(("127.0.0.1", port)).err());
    assert!(passes(&mut client, &mut server));
    reload(&node, &[port], &with("{connections: {idleTimeout: 100ms}}"))?;
    assert!(is_reset(&mut client) && is_reset(&mut server));

    for (result, change) in [
        ("drained", route(port, &[(1, 0)], "{connections: {drainTimeout: 100ms}}")),
        ("forbidden", with("{addresses: {deny: [127.0.0.1]}}")),
    ] {
        reload(&node, &[port], &with(DEFAULTS))?;
        let mut client = connect(port)?;
        let mut server = backend.accept();
        assert!(passes(&mut client, &mut server));
        reload(&node, &[port], &change)?;
        assert!(is_reset(&mut client));
        await_metric(&node, "outrigger_gateway_connections", result, 1);
    }
    Ok(())
}

#[test]
fn only_a_trusted_proxy_names_the_client_for_the_policy_and_the_backend() -> Result<()> {
    const ALLOWED: &str = "PROXY TCP4 192.0.2.7 192.0.2.1 4000 5432\r\n";
    let backend = Backend::at(ports::free())?;
    for trusted in ["127.0.0.1", "127.0.0.2"] {
        let port = ports::free();
        let spec = json!({"listeners": [{"name": "db", "port": port, "protocol": "TCP"}]});
        let policy = "{addresses: {allow: [192.0.2.7]}, connections: {proxyProtocol: v1}}";
        let routes = listeners(&json!({"outrigger.dev/proxy-protocol": "true"}), &spec)
            + &route(port, &[(backend.port, 1)], policy);
        let node =
            Start::gateway(ports::free(), &routes).flag("--trusted-proxies", trusted).ready()?;
        if trusted != "127.0.0.1" {
            drop(connect(port).and_then(|mut client| Ok(client.write_all(ALLOWED.as_bytes())?)));
            await_metric(&node, "outrigger_gateway_connections", "forbidden", 1);
            assert!(backend.try_accept().is_none());
            continue;
        }

        let mut stranger = connect(port)?;
        stranger.write_all(ALLOWED.replace("2.7", "2.8").as_bytes())?;
        assert!(is_reset(&mut stranger));

        let sent = format!("{ALLOWED}hello");
        connect(port)?.write_all(sent.as_bytes())?;
        let mut received = String::new();
        backend.accept().read_to_string(&mut received)?;
        assert_eq!(received, sent);
    }
    Ok(())
}

#[test]
fn a_tls_client_sees_the_certificate_of_the_backend_for_its_name() -> Result<()> {
    let folder = Folder::new("passthrough")?;
    servers::make_certificate(folder.path())?;
    let [port, server_port] = [ports::free(), ports::free()];
    let mut command = Command::new("openssl");
    command.args(["s_server", "-www", "-accept", &format!("127.0.0.1:{server_port}")]);
    command.arg("-cert").arg(folder.join("server.crt")).arg("-key").arg(folder.join("server.key"));
    let _server = Process::spawn(&command, folder.path())?;

    let listener =
        json!({"name": "tls", "port": port, "protocol": "TLS", "tls": {"mode": "Passthrough"}});
    let route = |name: &str, rest: &str| {
        format!(
            "---\n{{apiVersion: gateway.networking.k8s.io/v1, kind: TLSRoute, metadata: {{name: {name}}}, \
             spec: {{hostnames: [{name}], rules: [{{backendRefs: [{{name: localhost, {rest}}}]}}]}}}}\n"
        )
    };
    let routes = listeners(&json!({}), &json!({"listeners": [listener]}))
        + &route("localhost", &format!("port: {server_port}"))
        + &route("broken.test", "port: none");
    let node = Start::gateway(ports::free(), &routes).ready()?;
    assert!(node.log().contains("the TLSRoute broken.test is not served"), "{}", node.log());

    let get = |trust: &str, host: &str| {
        curl(&folder, &format!("{trust} --connect-to ::127.0.0.1:{port} https://{host}/"))
    };
    eventually("the server", || get("--cacert server.crt", "localhost"));
    assert_eq!(get("--insecure", "other.test"), None);
    await_metric(&node, "outrigger_gateway_connections", "no_route", 1);
    Ok(())
}
