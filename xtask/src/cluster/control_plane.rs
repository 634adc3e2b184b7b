//! The machine that runs Kubernetes' own servers and DNS, and has the bridge between the nodes.

use super::{
    home,
    network::{BRIDGE, CONTROL_PLANE},
    node::Node,
    process::{self, run, start_server},
};
use anyhow::{Context, Result, ensure};
use serde_json::json;
use std::{env, fs};

pub(super) const STAGE: &str = "control-plane";

const SERVICE_RANGE: &str = "10.96.0.0/16";
/// The address of the Service `kubernetes`.
const API_SERVICE: &str = "10.96.0.1";
const ETCD: &str = "http://127.0.0.1:2379";

/// As long as managed clusters cache names. With less, tests would miss what a restarted pod's old address does to its peers.
const DNS_CACHE_SECONDS: u32 = 30;
/// A volume serves one claim, and is not used again.
const VOLUME_COUNT: u32 = 100;

const READY_FILE: &str = "ready";
const API_SERVER: &str = "kube-apiserver";
const API_SERVER_PID_FILE: &str = "kube-apiserver.pid";

/// The life of the machine's first process.
pub(super) fn boot() -> Result<()> {
    create_network()?;
    create_credentials()?;
    start_server(&format!(
        "etcd --data-dir=etcd --unsafe-no-fsync --listen-client-urls={ETCD} --advertise-client-urls={ETCD}"
    ))?;
    start_api_server()?;

    // With an election, they would end whenever the API server is stopped or starved.
    let alone = format!(
        "--kubeconfig={} --leader-elect=false --secure-port=0",
        home::kubeconfig().display()
    );
    start_server(&format!("kube-scheduler {alone}"))?;
    start_server(&format!(
        "kube-controller-manager {alone} --root-ca-file=root.crt
         --service-account-private-key-file=tokens.key --flex-volume-plugin-dir=plugins"
    ))?;
    start_dns()?;

    // Tests run in this network, and reach Services through this proxy. It has to claim the name of a node.
    Node::ALL[0].start_proxy()?;
    create_volumes()?;
    fs::write(READY_FILE, "")?;
    process::reap()
}

pub(super) fn is_ready() -> bool {
    home::state().join(READY_FILE).exists()
}

/// There is no default route.
fn create_network() -> Result<()> {
    run("ip link set lo up")?;
    // Without an address of its own, a bridge takes that of a port, which changes when a node loses power.
    run(&format!("ip link add {BRIDGE} address 02:00:00:00:01:00 up type bridge"))?;
    run(&format!("ip address add {CONTROL_PLANE}/24 dev {BRIDGE}"))?;
    run(&format!("ip route add {SERVICE_RANGE} dev {BRIDGE}"))?;
    Node::ALL.into_iter().try_for_each(Node::add_route_to_pods)
}

fn create_credentials() -> Result<()> {
    let certify = |name: &str, options: &str| {
        run(&format!(
            "openssl req -x509 -noenc -days 30 -newkey ec -pkeyopt ec_paramgen_curve:P-256
             -keyout {name}.key -out {name}.crt {options}"
        ))
    };
    let leaf = "-CA root.crt -CAkey root.key -addext basicConstraints=CA:FALSE";
    let names = format!("DNS:kubernetes.default.svc,IP:{API_SERVICE},IP:{CONTROL_PLANE}");
    certify("root", "-subj /CN=test-cluster")?;
    certify("server", &format!("{leaf} -subj /CN=api-server -addext subjectAltName={names}"))?;
    certify("admin", &format!("{leaf} -subj /O=system:masters/CN=admin"))?;
    run("openssl genpkey -algorithm RSA -out tokens.key")
}

/// Writes the administrator's kubeconfig. It only names the files that the control plane will create.
pub(super) fn write_kubeconfig() -> Result<()> {
    let file = |name: &str| home::state().join(name);
    let server = format!("https://{CONTROL_PLANE}:6443");
    let cluster = json!({ "server": server, "certificate-authority": file("root.crt") });
    let user = json!({ "client-certificate": file("admin.crt"), "client-key": file("admin.key") });
    let kubeconfig = json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{ "name": "test", "cluster": cluster }],
        "users": [{ "name": "admin", "user": user }],
        "contexts": [{ "name": "test", "context": { "cluster": "test", "user": "admin" } }],
        "current-context": "test",
    });
    Ok(fs::write(home::kubeconfig(), kubeconfig.to_string())?)
}

/// Starts the API server, and returns when it is ready.
pub(super) fn start_api_server() -> Result<()> {
    env::set_current_dir(home::state())?;
    let running = process::recorded(API_SERVER_PID_FILE.as_ref(), API_SERVER);
    ensure!(running.is_none(), "the API server runs already");

    let pid = start_server(&format!(
        "{API_SERVER} --etcd-servers={ETCD} --advertise-address={CONTROL_PLANE}
         --tls-cert-file=server.crt --tls-private-key-file=server.key
         --client-ca-file=root.crt --authorization-mode=RBAC
         --service-account-signing-key-file=tokens.key --service-account-key-file=tokens.key
         --service-account-issuer=https://kubernetes.default.svc
         --service-cluster-ip-range={SERVICE_RANGE} --enable-aggregator-routing
         --kubelet-preferred-address-types=InternalIP"
    ))?;
    fs::write(API_SERVER_PID_FILE, pid.to_string())?;
    process::retry(|| run("kubectl get --raw=/readyz"))
}

pub(super) fn stop_api_server() -> Result<()> {
    let running = process::recorded(&home::state().join(API_SERVER_PID_FILE), API_SERVER);
    process::kill(running.context("the API server does not run")?)
}

/// Names outside the cluster do not exist.
fn start_dns() -> Result<()> {
    let kubeconfig = home::kubeconfig();
    let zones = format!(
        ". {{
             template ANY ANY {{
                 rcode NXDOMAIN
             }}
         }}
         cluster.local {{
             cache {DNS_CACHE_SECONDS}
             kubernetes {{
                 ttl {DNS_CACHE_SECONDS}
                 kubeconfig {} test
             }}
         }}",
        kubeconfig.display()
    );
    fs::write("Corefile", zones)?;
    start_server("coredns").map(drop)
}

/// All nodes see the same folders, so a volume follows its pod as a network disk does.
fn create_volumes() -> Result<()> {
    let any_node = json!({ "key": "kubernetes.io/hostname", "operator": "Exists" });
    let mut volumes = Vec::new();
    for number in 0..VOLUME_COUNT {
        let name = format!("disk-{number}");
        let folder = home::state().join("disks").join(&name);
        fs::create_dir_all(&folder)?;
        volumes.push(json!({
            "apiVersion": "v1",
            "kind": "PersistentVolume",
            "metadata": { "name": name },
            "spec": {
                "accessModes": ["ReadWriteOnce", "ReadWriteMany"],
                "capacity": { "storage": "10Gi" },
                "local": { "path": folder },
                "nodeAffinity": { "required": { "nodeSelectorTerms": [{ "matchExpressions": [any_node] }] } },
            },
        }));
    }

    let list = json!({ "apiVersion": "v1", "kind": "List", "items": volumes });
    fs::write("disks.json", list.to_string())?;
    run("kubectl create --validate=false --filename=disks.json")
}
