//! The runtime that the demo kills and restarts: a child process running `outrigger run -f` over the demo's own folder.

use super::services;
use anyhow::{Context, Result, bail};
use outrigger_command::{client::Client, supervise::SHIM};
use outrigger_kernel::World;
use outrigger_platform::ChildTie;
use std::{
    fmt::Write as _,
    fs::{self, File},
    net::TcpListener,
    path::{Path, PathBuf},
    process::Stdio,
    sync::Arc,
    time::Duration,
};
use tokio::{
    net::TcpStream,
    process::{Child, Command},
};

/// How long the runtime and its services may take to be ready.
const READY_MAX: Duration = Duration::from_secs(20);

/// Why no service was killed.
#[derive(Debug, thiserror::Error)]
pub(super) enum KillError {
    #[error("{name} is down already")]
    Down { name: &'static str },
    #[error("{name} (pid {pid}) could not be killed: {error}")]
    Signal { name: &'static str, pid: i32, error: nix::Error },
}

/// The runtime as a child process, with its folder and ports.
pub(super) struct ChildRuntime {
    child: Child,
    /// Ends the runtime if the demo is killed.
    tie: ChildTie,
    folder: PathBuf,
    ports: Vec<AppPorts>,
    gateway_port: u16,
    world: Arc<dyn World>,
}

struct AppPorts {
    app: u16,
    http: u16,
    grpc: u16,
    metrics: u16,
}

impl ChildRuntime {
    /// Makes a folder, writes the run file and the components into it, and starts everything.
    pub(super) async fn start(world: Arc<dyn World>) -> Result<Self> {
        let folder = std::env::temp_dir().join(format!("outrigger-demo-{:016x}", world.random()));
        fs::create_dir_all(folder.join("resources"))?;
        let held = bind_any()?;
        let gateway_port = held.local_addr()?.port();
        let ports = AppPorts::free(services::NAMES.len())?;
        drop(held);
        fs::write(folder.join("resources/routes.yaml"), ROUTES)?;
        fs::write(folder.join("demo.yaml"), run_file(&folder, &ports)?)?;
        fs::write(folder.join("resources/components.yaml"), COMPONENTS)?;

        let (child, tie) = spawn(&folder, gateway_port)?;
        let mut runtime = Self { child, tie, folder, ports, gateway_port, world };
        runtime.wait_ready().await?;
        Ok(runtime)
    }

    /// Where the demo keeps its data and logs.
    pub(super) fn folder(&self) -> &Path {
        &self.folder
    }

    /// The address of the runtime's console.
    pub(super) fn console(&self) -> Option<String> {
        let log = fs::read_to_string(self.folder.join("runtime.log")).ok()?;
        let line = log.lines().find_map(|line| line.trim_start().strip_prefix("Console"))?;
        line.split_whitespace().next().map(ToOwned::to_owned)
    }

    /// The port to which the demo sends its orders.
    pub(super) fn gateway_port(&self) -> u16 {
        self.gateway_port
    }

    /// The HTTP port of a service's sidecar, through which the demo looks at the store.
    pub(super) fn api_port(&self) -> u16 {
        self.ports[0].http
    }

    /// Kills a random service with SIGKILL; returns a line for the screen.
    pub(super) fn kill_a_service(&self, world: &dyn World) -> Result<String, KillError> {
        let index = usize::try_from(world.random() % services::NAMES.len() as u64).unwrap_or(0);
        let name = services::NAMES[index];
        let pid = fs::read_to_string(self.folder.join(format!("{name}.pid")))
            .ok()
            .and_then(|text| text.trim().parse::<i32>().ok());
        match pid {
            Some(pid) if self.is_service(pid, name) => {
                let target = nix::unistd::Pid::from_raw(pid);
                match nix::sys::signal::kill(target, nix::sys::signal::Signal::SIGKILL) {
                    Ok(()) => Ok(format!("{name} (pid {pid}) killed with SIGKILL")),
                    Err(error) => Err(KillError::Signal { name, pid, error }),
                }
            }
            _ => Err(KillError::Down { name }),
        }
    }

    /// Whether `pid` is still our service: a pid from a file may have been given to another process since.
    fn is_service(&self, pid: i32, name: &str) -> bool {
        let arguments = outrigger_platform::arguments(pid);
        arguments.windows(2).any(|pair| pair == ["demo-service", name])
    }

    /// Kills the runtime with SIGKILL, starts it again over the same folder and waits until it serves.
    pub(super) async fn kill_and_restart(&mut self) -> Result<()> {
        self.child.start_kill()?;
        self.child.wait().await?;
        // The services die with their runtime; their ports must be free before their successors want them.
        for ports in &self.ports {
            for _ in 0..100 {
                if TcpListener::bind(("127.0.0.1", ports.app)).is_ok() {
                    break;
                }
                self.world.sleep(Duration::from_millis(20)).await;
            }
        }
        (self.child, self.tie) = spawn(&self.folder, self.gateway_port)?;
        self.wait_ready().await
    }

    /// Asks the runtime to drain, and ends it if it does not.
    pub(super) async fn stop(&mut self) {
        if let Some(pid) = self.child.id().and_then(|pid| i32::try_from(pid).ok()) {
            let target = nix::unistd::Pid::from_raw(pid);
            // A runtime that is gone already needs no signal.
            let _ = nix::sys::signal::kill(target, nix::sys::signal::Signal::SIGTERM);
        }
        let timeout = self.world.sleep(Duration::from_secs(15));
        tokio::select! {
            biased;
            _ = self.child.wait() => {}
            () = timeout => drop(self.child.kill().await),
        }
    }

    /// Kills the runtime, and with it its services.
    pub(super) async fn kill(&mut self) {
        // The error of a process that has already exited is ignored.
        drop(self.child.kill().await);
    }

    /// Removes the demo's folder, or says where it is kept.
    pub(super) fn remove_folder(&self, keep: bool) {
        if keep {
            eprintln!("data and logs are kept in {}", self.folder.display());
        } else if let Err(error) = fs::remove_dir_all(&self.folder) {
            eprintln!("{} could not be removed: {error}", self.folder.display());
        }
    }

    async fn wait_ready(&mut self) -> Result<()> {
        let limit = self.world.mono().plus(READY_MAX);
        for index in 0..self.ports.len() {
            let AppPorts { http, app, .. } = self.ports[index];
            let client = Client::new(http, None, READY_MAX, self.world.clone());
            while !client.is_ready().await || !listens(app).await {
                if let Some(status) = self.child.try_wait()? {
                    bail!("the runtime ended at once ({status}):\n{}", self.last_log_lines());
                }
                if self.world.mono() >= limit {
                    let name = services::NAMES[index];
                    bail!("{name} was not ready in {READY_MAX:?}:\n{}", self.last_log_lines());
                }
                self.world.sleep(Duration::from_millis(20)).await;
            }
        }
        Ok(())
    }

    fn last_log_lines(&self) -> String {
        let log = fs::read_to_string(self.folder.join("runtime.log")).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(15)..].join("\n")
    }
}

impl AppPorts {
    /// Finds free ports for `apps` apps.
    fn free(apps: usize) -> Result<Vec<Self>> {
        // All are held until all are known, so that no two are the same.
        let held = (0..apps)
            .map(|_| Ok([bind_any()?, bind_any()?, bind_any()?, bind_any()?]))
            .collect::<Result<Vec<_>>>()?;
        let ports = held.iter().map(|held| {
            let [app, http, grpc, metrics] =
                held.each_ref().map(|l| l.local_addr().map(|a| a.port()));
            Ok(Self { app: app?, http: http?, grpc: grpc?, metrics: metrics? })
        });
        ports.collect()
    }
}

fn bind_any() -> Result<TcpListener> {
    TcpListener::bind(("127.0.0.1", 0)).context("no free port on loopback")
}

fn spawn(folder: &Path, gateway_port: u16) -> Result<(Child, ChildTie)> {
    let log = File::options().create(true).append(true).open(folder.join("runtime.log"))?;
    let program = std::env::current_exe().context("the demo cannot find its own program")?;
    // The shim and the tie ensure that the runtime does not outlive the demo. Its own process group keeps Ctrl-C from
    // reaching it, since the demo has to finish the audit first.
    let child = Command::new(&program)
        .arg(SHIM)
        .arg(std::process::id().to_string())
        .arg(&program)
        .args(["run", "--restart", "--components", "embedded", "-f"])
        .arg(folder.join("demo.yaml"))
        .arg(format!("--gateway-listen={gateway_port}"))
        .arg("--data-dir")
        .arg(folder.join("data"))
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log)
        .process_group(0)
        .kill_on_drop(true)
        .spawn()
        .context("the runtime could not be started")?;

    let pid = child.id().context("the runtime has no process id")?;
    let tie = ChildTie::new(pid.try_into()?)?;
    Ok((child, tie))
}

fn run_file(folder: &Path, ports: &[AppPorts]) -> Result<String> {
    let program = std::env::current_exe()?;
    let program = serde_json::to_string(&program.to_string_lossy())?;
    let place = serde_json::to_string(&folder.to_string_lossy())?;
    let resources = serde_json::to_string(&folder.join("resources").to_string_lossy())?;
    let mut text = format!("version: 1\ncommon:\n  resourcesPath: {resources}\napps:\n");
    for (name, ports) in services::NAMES.iter().zip(ports) {
        let AppPorts { app, http, grpc, metrics } = ports;
        write!(
            text,
            "  - appID: {name}\n    appDirPath: {place}\n    appPort: {app}\n    daprHTTPPort: {http}\n    \
             daprGRPCPort: {grpc}\n    metricsPort: {metrics}\n    appLogDestination: console\n    \
             daprdLogDestination: console\n    env:\n      DEMO_FOLDER: {place}\n    \
             command: [{program}, demo-service, {name}]\n"
        )?;
    }
    Ok(text)
}

/// All that the shop offers to its customers.
const ROUTES: &str = "\
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: place-order}
spec:
  rules:
  - matches: [{method: POST, path: {type: Exact, value: /orders}}]
    filters: [{type: URLRewrite, urlRewrite: {path: {type: ReplaceFullPath, replaceFullPath: /place}}}]
    backendRefs: [{name: orders}]
";

/// A store all services share (keys carry the component's name, not the app's), and a broker. Both are types that
/// name an outside system, as a team's own files would; the demo's runtime serves them from its embedded store.
const COMPONENTS: &str = "\
apiVersion: dapr.io/v1alpha1
kind: Component
metadata:
  name: store
spec:
  type: state.redis
  version: v1
  metadata:
    - name: redisHost
      value: localhost:6379
    - name: keyPrefix
      value: name
---
apiVersion: dapr.io/v1alpha1
kind: Component
metadata:
  name: events
spec:
  type: pubsub.redis
  version: v1
  metadata:
    - name: redisHost
      value: localhost:6379
";

async fn listens(port: u16) -> bool {
    TcpStream::connect(("127.0.0.1", port)).await.is_ok()
}

#[cfg(test)]
mod tests {
    use super::{AppPorts, COMPONENTS, run_file};
    use crate::demo::services;

    #[test]
    fn the_generated_files_are_valid() {
        let ports = AppPorts::free(services::NAMES.len()).unwrap();
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        std::fs::create_dir_all(folder.join("resources")).unwrap();
        std::fs::write(folder.join("resources/components.yaml"), COMPONENTS).unwrap();
        std::fs::write(folder.join("demo.yaml"), run_file(folder, &ports).unwrap()).unwrap();
        let (resources, issues) = outrigger_resources::load(&[folder.join("resources")]);
        assert_eq!((resources.len(), issues.len()), (2, 0), "{issues:?}");
        let (file, issues) = outrigger_resources::run_file::load(&folder.join("demo.yaml"));
        assert!(issues.is_empty(), "{issues:?}");
        assert_eq!(file.unwrap().apps.len(), 4);
    }
}
