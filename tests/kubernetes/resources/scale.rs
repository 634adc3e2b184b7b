//! Simulated sidecars. Each has the token of a real pod that is never scheduled, and speaks the feed's protocol.

use super::{component, from_secret, secret, status, time_to_force};
use crate::harness::{CONTROLLER_PODS, Namespace, Pod, SYSTEM, until};
use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use outrigger_kernel::{TokioWorld, World};
use outrigger_kubernetes::{
    feed::{self, Assembler, Client, FeedError, Hello, Lines, Report, Upstream},
    names::{APP_ID_LABEL, AUDIENCE},
};
use serde_json::{Value, json};
use std::{
    io::{BufRead, BufReader},
    process::{Child, Command, Stdio},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
};
use tokio::{runtime::Runtime, sync::Mutex};

const RESOURCES: usize = 1000;
const SIDECARS: usize = 1000;
const APPS: usize = 100;
/// So many resources are for all apps, and each of the others is for one.
const UNSCOPED: usize = 50;
const SECRETS: usize = 200;
const MEMORY_BYTES_MAX: u64 = 150_000_000;
const CONTROLLER_PORT: u16 = 8443;

/// `kubectl proxy`, which saves thousands of starts of `kubectl`.
struct Proxy(Child);

impl Drop for Proxy {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

struct Simulation {
    runtime: Runtime,
    world: Arc<TokioWorld>,
    client: Client,
    replicas: Vec<Pod>,
    /// How many sets the sidecars have received.
    sets: Arc<AtomicUsize>,
    _proxy: Proxy,
    proxy_port: u16,
    namespace: Namespace,
}

impl Simulation {
    fn new(namespace: Namespace) -> Result<Self> {
        let (_, files_max) = getrlimit(Resource::RLIMIT_NOFILE)?;
        setrlimit(Resource::RLIMIT_NOFILE, files_max, files_max)?;
        let root = namespace.kubectl(&[
            "run", "sample", "--image=none", "--annotations=dapr.io/enabled=true", "--dry-run=server",
            "--output=jsonpath={.spec.initContainers[0].env[?(@.name=='OUTRIGGER_CONTROLLER_ROOT')].value}",
        ])?;
        let mut proxy = Proxy(
            Command::new("kubectl").args(["proxy", "--port=0"]).stdout(Stdio::piped()).spawn()?,
        );
        let mut address = String::new();
        BufReader::new(proxy.0.stdout.as_mut().context("no output")?).read_line(&mut address)?;
        let runtime = Runtime::new()?;
        let world = runtime.block_on(async { TokioWorld::new() });
        Ok(Self {
            client: Client::new(
                &format!("outrigger-controller.{SYSTEM}.svc"),
                &root,
                Arc::clone(&world) as _,
            )?,
            runtime,
            world,
            replicas: Namespace::existing(SYSTEM).pods(CONTROLLER_PODS)?,
            sets: Arc::default(),
            _proxy: proxy,
            proxy_port: address.trim().rsplit(':').next().context("no port")?.parse()?,
            namespace,
        })
    }

    fn create(&self, api: &str, collection: &str, object: &Value) -> Result<Value> {
        let path = format!("/{api}/namespaces/{}/{collection}", self.namespace.name);
        let headers = [("content-type", "application/json")];
        let response = outrigger_tests::http::send(
            self.proxy_port,
            "POST",
            &path,
            &headers,
            object.to_string().as_bytes(),
        )?;
        ensure!(response.status == 201, "{path}: {}", response.text());
        Ok(response.json())
    }

    /// Creates a pod, and returns a token of it.
    fn pod(&self, name: &str, app_id: &str, audience: &str) -> Result<String> {
        let spec =
            json!({ "schedulerName": "none", "containers": [{ "name": "app", "image": "none" }] });
        self.create("api/v1", "pods", &json!({ "metadata": { "name": name, "labels": { APP_ID_LABEL: app_id } }, "spec": spec }))?;
        let pod = json!({ "apiVersion": "v1", "kind": "Pod", "name": name });
        let request = json!({ "spec": { "audiences": [audience], "boundObjectRef": pod } });
        let response = self.create("api/v1", "serviceaccounts/default/token", &request)?;
        Ok(response["status"]["token"].as_str().context("no token")?.to_owned())
    }

    fn open(&self, replica: &Pod, path: &str, token: &str) -> Result<(Upstream, Lines), FeedError> {
        let host = replica.ip.to_string();
        self.runtime.block_on(self.client.open(
            (&host, CONTROLLER_PORT),
            path,
            token,
            feed::line(&Hello::default()),
        ))
    }

    /// Starts a sidecar that loads whatever it gets.
    fn start_sidecar(&self, replica: &Pod, token: &str) -> Result<()> {
        let (upstream, mut lines) = self.open(replica, feed::PATH, token)?;
        let upstream = Mutex::new(upstream);
        let world = Arc::clone(&self.world);
        let sets = Arc::clone(&self.sets);
        drop(self.runtime.spawn(async move {
            let loading = async {
                let mut assembler = Assembler::default();
                while let Ok(frame) = lines.read(&*world).await {
                    if let Some(set) = assembler.push(frame).unwrap() {
                        sets.fetch_add(1, SeqCst);
                        let report =
                            feed::line(&Report { revision: set.revision, ..Report::default() });
                        upstream.lock().await.send_data(report).await.unwrap_or_default();
                    }
                }
            };
            let beating = async {
                while upstream
                    .lock()
                    .await
                    .send_data(Bytes::from_static(feed::HEARTBEAT))
                    .await
                    .is_ok()
                {
                    world.sleep(feed::HEARTBEAT_INTERVAL).await;
                }
            };
            tokio::join!(loading, beating);
        }));
        Ok(())
    }
}

fn numbered(number: usize, host: &str) -> Value {
    let password = from_secret("redisPassword", &format!("login-{}", number % SECRETS));
    let settings = json!([{ "name": "redisHost", "value": host }, password, { "name": "keyPrefix", "value": "name" }]);
    let mut object = component(&format!("store-{number}"), "state.redis", settings);
    if number >= UNSCOPED {
        object["scopes"] = json!([format!("app-{}", number % APPS)]);
    }
    object
}

/// A field of the controller's `/proc/PID/status`, in bytes.
fn memory(replica: &Pod, field: &str) -> Result<u64> {
    let status = replica.exec("controller", &["cat", "/proc/1/status"])?;
    let value = status.lines().find_map(|line| line.strip_prefix(field)?.strip_suffix("kB"));
    Ok(value.context("no such field")?.trim().parse::<u64>()? * 1024)
}

#[test]
fn the_status_counts_the_living_sidecars_of_both_replicas() -> Result<()> {
    let simulation = Simulation::new(Namespace::create("counts")?)?;
    let Simulation { namespace, replicas, .. } = &simulation;
    namespace.apply(super::store())?;
    for replica in replicas {
        simulation.start_sidecar(replica, &simulation.pod(&replica.name, "shop", AUDIENCE)?)?;
    }
    status(namespace, "component/store", "Loaded", "2/2")?;
    let token = simulation.pod("silent", "shop", AUDIENCE)?;
    let _silent = until("a silent sidecar to be counted", || {
        let connection = simulation.open(&replicas[0], feed::PATH, &token)?;
        std::thread::sleep(feed::HEARTBEAT_INTERVAL);
        ensure!(namespace.get("component/store")?["status"]["loaded"] == "2/3");
        Ok(connection)
    })?;
    status(namespace, "component/store", "Loaded", "2/2")?;

    let is_refused = |path: &str, token: &str| matches!(simulation.open(&replicas[0], path, token), Err(FeedError::Refused(code, _)) if code == 403);
    assert!(is_refused(feed::PATH, "nonsense"));
    assert!(is_refused(feed::PATH, &simulation.pod("other", "shop", "another-audience")?));
    assert!(is_refused("/tallies/v1", &token), "those are for replicas");
    namespace.delete("pod/silent")?;
    assert!(is_refused(feed::PATH, &token));
    Ok(())
}

#[test]
fn one_replica_serves_a_thousand_resources_to_a_thousand_sidecars() -> Result<()> {
    let simulation = Simulation::new(Namespace::create("scale")?)?;
    let Simulation { namespace, replicas, sets, .. } = &simulation;
    for number in 0..SECRETS {
        simulation.create(
            "api/v1",
            "secrets",
            &secret(&format!("login-{number}"), "a password of ordinary length"),
        )?;
    }
    for number in 0..RESOURCES {
        simulation.create(
            "apis/dapr.io/v1alpha1",
            "components",
            &numbered(number, "redis:6379"),
        )?;
    }
    let pod = |number| {
        simulation.pod(&format!("pod-{number}"), &format!("app-{}", number % APPS), AUDIENCE)
    };
    let tokens: Vec<_> = (0..SIDECARS).map(pod).collect::<Result<_>>()?;
    let lease = Namespace::existing(SYSTEM).get("lease/outrigger-controller")?;
    let holder = lease["spec"]["holderIdentity"].to_string();
    let leader = replicas.iter().find(|it| holder.contains(&it.name)).context("no leader")?;
    tokens.iter().try_for_each(|token| simulation.start_sidecar(leader, token))?;
    let all = format!("{SIDECARS}/{SIDECARS}");
    status(namespace, "component/store-0", "Loaded", &all)?;
    status(
        namespace,
        &format!("component/store-{}", RESOURCES - 1),
        "Loaded",
        &format!("{0}/{0}", SIDECARS / APPS),
    )?;

    let before = sets.load(SeqCst);
    let time = time_to_force(namespace, &numbered(0, "other:6379"), || {
        sets.load(SeqCst) >= before + SIDECARS
    })?;
    status(namespace, "component/store-0", "Loaded", &all)?;
    let peak = memory(leader, "VmHWM:")?;
    let program = memory(leader, "RssFile:")?;
    println!(
        "a change reached all sidecars after {time:.2?}; peak memory {peak} bytes, with {program} of program code"
    );
    assert!(peak < MEMORY_BYTES_MAX, "this takes a release build");
    Ok(())
}
