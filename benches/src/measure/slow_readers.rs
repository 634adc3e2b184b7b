//! How much memory do slow readers of large responses take beside Caddy, and do they delay other clients?

use super::gateway::gateway;
use crate::{
    field::nginx,
    process::{Folder, Server, outrigger, port},
    report::{Figure, time},
    wire::request,
};
use anyhow::{Result, ensure};
use outrigger_tests::{http, tools};
use std::{
    io::{Read, Write},
    net::TcpStream,
    process::Command,
    thread,
    time::{Duration, Instant},
};

const READERS: usize = 3_000;
const RESPONSE_BYTES: usize = 8_000_000;
const BYTES_A_SECOND: usize = 4 << 10;
const SECONDS: u32 = 20;
const FILLED_WITHIN: Duration = Duration::from_secs(5);
const PROBES_A_SECOND: u32 = 20;

/// Returns the p99 of the other client's requests, and how many readers had data in the last second.
fn read_slowly(port: u16) -> Result<String> {
    let mut readers = Vec::new();
    for _ in 0..READERS {
        let mut reader = TcpStream::connect(("127.0.0.1", port))?;

        reader.write_all(&request("GET", "/app/large", &[], b""))?;
        // Some get nothing when a proxy has used up the kernel's memory for sockets.
        reader.set_nonblocking(true)?;
        readers.push(reader);
    }
    let mut latencies = Vec::new();
    // The proxy first fills the buffers of all sockets.
    thread::sleep(FILLED_WITHIN);
    let mut served = 0;
    for _ in 0..SECONDS {
        served = readers
            .iter_mut()
            .filter_map(|it| it.read_exact(&mut [0; BYTES_A_SECOND]).ok())
            .count();
        for _ in 0..PROBES_A_SECOND {
            let began = Instant::now();
            ensure!(
                http::send(port, "GET", "/app", &[], b"")?.status == 200,
                "another client is refused"
            );
            latencies.push(began.elapsed());
            thread::sleep(Duration::from_secs(1) / PROBES_A_SECOND);
        }
    }
    latencies.sort_unstable();
    let p99 = time(latencies[latencies.len() * 99 / 100].as_nanos() as f64);
    Ok(format!("{p99}; {served} readers have data"))
}

fn caddy(home: &Folder, app: &Server) -> Result<Server> {
    let port = port()?;
    let file = home.write(
        "Caddyfile",
        &format!(
            "{{\nadmin off\n}}\n:{port} {{\nbind 127.0.0.1\nreverse_proxy 127.0.0.1:{}\n}}\n",
            app.port
        ),
    )?;
    let mut command = Command::new(tools::root().join(".tools/caddy/bin/caddy"));
    command.args(["run", "--config"]).arg(file).env_clear().env("HOME", home.path());
    let mut server = Server::start(command, port, home.path())?;
    server.wait_http("/app", Instant::now()).map(|_| server)
}

pub(crate) fn run() -> Result<Vec<Figure>> {
    let home = Folder::new()?;
    let large = home.write("large", &"a".repeat(RESPONSE_BYTES))?;
    let locations = format!(
        "location /dapr/ {{ return 404; }}\nlocation = /app {{ return 200; }}\nlocation = /app/large {{ sendfile on; alias {}; }}\n",
        large.display()
    );
    let app = nginx(&home, "app", "server 127.0.0.1:1 down;\n", &locations)?;
    let measure = |servers: &[Server]| {
        let latency = read_slowly(servers[0].port)?;
        let peak_kib = servers.iter().map(|it| it.status("VmHWM")).sum::<Result<u64>>()?;
        anyhow::Ok((peak_kib / 1_024, latency))
    };
    let sidecar = outrigger(&home, &["--app-id", "app", "--app-port", &app.port.to_string()])?;
    let (own_mib, own_latency) = measure(&[gateway(&home, &app, 0)?, sidecar])?;
    let (other_mib, other_latency) = measure(&[caddy(&home, &app)?])?;
    Ok(vec![
        Figure::new(
            "3,000 slow readers: peak memory of gateway and sidecar",
            format!("{own_mib} MiB"),
        )
        .beside(format!("Caddy: {other_mib} MiB"))
        .goal("less than Caddy", own_mib < other_mib),
        Figure::new("p99 of another client meanwhile", own_latency)
            .beside(format!("Caddy: {other_latency}")),
    ])
}
