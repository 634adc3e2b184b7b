//! How fast are the turns of actors, what do many of them cost, and how late are their reminders?

use super::{data::compared, http::over_http_for};
use crate::{
    load::Sample,
    process::{Folder, Server, outrigger, part, port},
    report::{Figure, time},
    wire::{Protocol, Wire, request},
};
use anyhow::{Context, Result, ensure};
use outrigger_tests::{http, wait};
use serde_json::json;
use std::{
    io::{BufRead, BufReader, Read, Write},
    net::{TcpListener, TcpStream},
    path::Path,
    process::Command,
    sync::{Arc, Mutex, OnceLock, PoisonError},
    thread,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

const CONNECTIONS: u64 = 32;
const ROUND: Duration = Duration::from_secs(1);
const SAVE: &[u8] = br#"[{"operation":"upsert","request":{"key":"count","value":1}}]"#;

/// An app with the type `Counter`, on threads of this process.
#[derive(Default)]
struct App {
    port: u16,
    runtime: OnceLock<u16>,
    /// How late each reminder was, in nanoseconds. Its data is its time.
    delays: Mutex<Vec<u64>>,
}

fn now() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

impl App {
    fn start() -> Result<Arc<Self>> {
        let app = Arc::new(Self { port: port()?, ..Self::default() });
        let listener = TcpListener::bind(("127.0.0.1", app.port))?;
        let own = Arc::clone(&app);
        thread::Builder::new().spawn(move || {
            for stream in listener.incoming().flatten() {
                let app = Arc::clone(&own);
                drop(thread::Builder::new().spawn(move || app.serve(stream)));
            }
        })?;
        Ok(app)
    }

    fn serve(&self, stream: TcpStream) -> Result<()> {
        stream.set_nodelay(true)?;
        let mut reader = BufReader::new(stream);
        let mut runtime = None;
        let mut head = String::new();
        while reader.read_line(&mut head)? > 0 {
            if !head.ends_with("\r\n\r\n") {
                continue;
            }
            let length = head.lines().find_map(|line| {
                line.get(..15)
                    .filter(|it| it.eq_ignore_ascii_case("content-length:"))
                    .and(line.get(15..))
            });
            let mut body = vec![0; length.unwrap_or("0").trim().parse()?];
            reader.read_exact(&mut body)?;
            let path = head.split(' ').nth(1).unwrap_or_default();
            if let Some(actor) = path.strip_suffix("/method/save") {
                let runtime = match &mut runtime {
                    Some(open) => open,
                    none => none.insert(Wire::open(*self.runtime.wait(), Protocol::Http)?),
                };
                ensure!(
                    runtime.exchange(&request("PUT", &format!("/v1.0{actor}/state"), &[], SAVE))?
                        == 204
                );
            } else if path.contains("/method/remind/") {
                let due = serde_json::from_slice::<serde_json::Value>(&body)?["data"]
                    .as_u64()
                    .context("no data")?;
                let delay = now().saturating_sub(Duration::from_millis(due)).as_nanos() as u64;
                self.delays.lock().unwrap_or_else(PoisonError::into_inner).push(delay);
            }
            let answer = if path == "/dapr/config" { r#"{"entities":["Counter"]}"# } else { "[]" };
            reader.get_mut().write_all(
                format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{answer}", answer.len())
                    .as_bytes(),
            )?;
            head.clear();
        }
        Ok(())
    }

    /// Waits until `runtime` hosts the app's actors.
    fn beside(&self, runtime: Server) -> Result<Server> {
        self.runtime.get_or_init(|| runtime.port);
        let call = || {
            http::send(runtime.port, "PUT", "/v1.0/actors/Counter/0/method/save", &[], b"")
                .ok()
                .filter(|it| it.status == 200)
        };
        wait::poll(Duration::from_secs(60), call).with_context(|| runtime.log()).map(|_| runtime)
    }
}

fn ours(home: &Folder) -> Result<(Arc<App>, Server)> {
    let app = App::start()?;
    let runtime =
        app.beside(outrigger(home, &["--app-id", "app", "--app-port", &app.port.to_string()])?)?;
    Ok((app, runtime))
}

/// The programs `daprd` and `placement` of `folder`, with a SQLite store.
fn dapr(home: &Folder, folder: &Path) -> Result<[Server; 2]> {
    let flag = |name: &str| anyhow::Ok(format!("--{name}={}", port()?));
    let app = App::start()?;
    let placement = port()?;
    let http = port()?;
    let mut command = Command::new(folder.join("placement"));
    command.args([
        format!("--port={placement}"),
        flag("healthz-port")?,
        flag("metrics-port")?,
        format!("--initial-cluster=dapr-placement-0=127.0.0.1:{}", port()?),
    ]);
    let placing = Server::start(command, placement, home.path())?;
    let settings = json!([{"name": "connectionString", "value": home.path().join("dapr.db")}, {"name": "actorStateStore", "value": "true"}]);
    let store = json!({"apiVersion": "dapr.io/v1alpha1", "kind": "Component", "metadata": {"name": "statestore"},
        "spec": {"type": "state.sqlite", "version": "v1", "metadata": settings}});
    home.write("dapr/store.yaml", &store.to_string())?;
    let mut command = Command::new(folder.join("daprd"));
    command
        .args(["--app-id=app", "--log-level=warn", "--resources-path=dapr"])
        .env("DAPR_COMPONENTS_SOCKETS_FOLDER", home.path().join("sockets"))
        .current_dir(home.path());
    command.args([
        format!("--app-port={}", app.port),
        format!("--dapr-http-port={http}"),
        format!("--placement-host-address=127.0.0.1:{placement}"),
    ]);
    command.args([
        flag("dapr-grpc-port")?,
        flag("dapr-internal-grpc-port")?,
        flag("metrics-port")?,
    ]);
    Ok([app.beside(Server::start(command, http, home.path())?)?, placing])
}

pub(crate) fn run() -> Result<Vec<Figure>> {
    let home = Folder::new()?;
    let (_, runtime) = ours(&home)?;
    let rate = |server, path: &'static str| {
        let script =
            |id: u64| vec![request("PUT", &path.replace("ID", &id.to_string()), &[], b"1")];
        let scripts: Vec<_> = (0..CONNECTIONS).map(script).collect();
        move |_| Ok(over_http_for(ROUND, server, &scripts, &[200])?.rate)
    };
    let call = "/v1.0/actors/Counter/ID/method/get";
    let save = "/v1.0/actors/Counter/ID/method/save";
    let plain = rate(&runtime, "/v1.0/invoke/app/method/get");
    let mut figures =
        vec![compared("calls of 32 actors", &rate(&runtime, call), ("plain calls", &plain), 0.7)?];
    let dapr = std::env::var_os("OUTRIGGER_BENCH_DAPR")
        .map(|folder| dapr(&home, folder.as_ref()))
        .transpose()?;
    if let Some([daprd, _]) = &dapr {
        figures.push(compared(
            "the same",
            &rate(&runtime, call),
            ("daprd", &rate(daprd, call)),
            2.0,
        )?);
        figures.push(compared(
            "turns with a durable write",
            &rate(&runtime, save),
            ("daprd with SQLite", &rate(daprd, save)),
            3.0,
        )?);
    }
    figures.extend(many()?);
    Ok(figures)
}

/// Sends a request for each of `count` numbers.
fn send_all(server: &Server, count: u64, request: &(dyn Fn(u64) -> Vec<u8> + Sync)) -> Result<()> {
    let send = |first: u64| {
        let mut wire = Wire::open(server.port, Protocol::Http)?;
        for number in (first..count).step_by(CONNECTIONS as usize) {
            ensure!(
                wire.exchange(&request(number))? < 300,
                "{}",
                String::from_utf8_lossy(wire.response())
            );
        }
        Ok(())
    };
    thread::scope(|scope| {
        let threads: Vec<_> =
            (0..CONNECTIONS).map(|first| scope.spawn(move || send(first))).collect();
        threads.into_iter().try_for_each(|it| it.join().ok().context("a thread panicked")?)
    })
}

fn many() -> Result<[Figure; 2]> {
    let home = Folder::new()?;
    let count = part(100_000);
    let (app, runtime) = ours(&home)?;
    let actor =
        |number: u64| format!("/v1.0/actors/Counter/{number:08x}-0000-4000-8000-000000000000");
    let before = runtime.status("RssAnon")?;
    let began = Instant::now();
    send_all(&runtime, count, &|number| {
        request("PUT", &format!("{}/method/get", actor(number)), &[], b"1")
    })?;
    let first = now() + 3 * began.elapsed();
    let megabytes = runtime.status("RssAnon")?.saturating_sub(before) as f64 * 1_024.0 / 1e6;
    let memory = Figure::new("memory for 100,000 active actors", format!("{megabytes:.0} MB"))
        .goal("at most 60 MB", megabytes <= 60.0);
    send_all(&runtime, count, &|number| {
        let due = first + Duration::from_secs(60).mul_f64(number as f64 / 100_000.0);
        let body = json!({"dueTime": format!("{}us", due.saturating_sub(now()).as_micros()), "data": due.as_millis() as u64});
        request("PUT", &format!("{}/reminders/r", actor(number)), &[], body.to_string().as_bytes())
    })?;
    let fired =
        || Some(app.delays.lock().ok()?).filter(|it| it.len() as u64 >= count).map(|it| it.clone());
    let late = Sample::new(
        wait::poll(Duration::from_secs(600), fired).context("not all reminders have fired")?,
        60.0,
    )
    .quantile(0.99);
    Ok([
        memory,
        Figure::new("100,000 reminders in one minute: the delay at p99", time(late))
            .goal("under 1 s", late < 1e9),
    ])
}
