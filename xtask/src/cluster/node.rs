//! A node: a simulated machine with containerd, the kubelet and kube-proxy. Its files outlast a loss of power.

use super::{
    confinement, home,
    network::{self, BRIDGE},
    process::{self, run, start_server},
};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use std::{env, fs, os::unix::net::UnixStream, path::PathBuf, process::Command};

pub(super) const STAGE: &str = "node";
/// The image of the container that holds a pod's namespaces.
pub(super) const SANDBOX_IMAGE: &str = "sandbox:test";

const POD_RANGE: &str = "10.244.0.0/16";

#[derive(Clone, Copy, PartialEq)]
pub(super) struct Node(u8);

impl Node {
    pub(super) const ALL: [Self; 3] = [Self(1), Self(2), Self(3)];

    pub(super) fn named(name: &str) -> Result<Self> {
        let node = Self::ALL.into_iter().find(|node| node.name() == name);
        node.with_context(|| format!("there is no node '{name}'"))
    }

    pub(super) fn name(self) -> String {
        format!("node{}", self.0)
    }

    fn address(self) -> String {
        format!("10.200.0.{}", 100 + self.0)
    }

    fn pod_range(self) -> String {
        format!("10.244.{}.0/24", self.0)
    }

    fn folder(self) -> PathBuf {
        home::state().join(self.name())
    }

    fn pid_file(self) -> PathBuf {
        self.folder().join("pid")
    }

    fn socket(self) -> PathBuf {
        self.folder().join("containerd.sock")
    }

    /// Waits until the node's containerd listens, and returns its socket.
    pub(super) fn containerd(self) -> Result<PathBuf> {
        process::retry(|| UnixStream::connect(self.socket()).context("containerd is down"))?;
        Ok(self.socket())
    }

    /// Starts the machine, and connects it to the bridge.
    pub(super) fn power_on(self) -> Result<()> {
        let name = self.name();
        ensure!(process::init_of(&self.pid_file()).is_none(), "{name} is on already");
        fs::create_dir_all(self.folder())?;
        let mut command = Command::new("setsid");
        confinement::add_machine(command.arg("unshare"), &[STAGE, &name]);
        let pid = process::spawn(&mut command, &self.folder().join("node.log"))?.id();
        fs::write(self.pid_file(), pid.to_string())?;
        process::retry(|| process::init_of(&self.pid_file()).context("the node has not started"))?;
        // The hardware address stays the same, since the neighbours have cached it.
        let peer = format!("name eth0 netns {pid} address 02:00:00:00:01:{:02x}", self.0);
        run(&format!("ip link add {name} master {BRIDGE} up type veth peer {peer}"))
    }

    pub(super) fn power_off(self) -> Result<()> {
        let init = process::init_of(&self.pid_file()).context("the node is off already")?;
        // The kernel closes the connections of killed processes. Peers must not hear of that.
        run(&format!("ip link delete {}", self.name()))?;
        process::kill(init)
    }

    /// The life of the machine's first process.
    pub(super) fn boot(self) -> Result<()> {
        env::set_current_dir(self.folder())?;
        run(&format!("hostname {}", self.name()))?;
        mount_own_folders()?;
        self.join_network()?;

        fs::create_dir_all("networks")?;
        fs::write("networks/pods.conflist", self.pod_network().to_string())?;
        fs::write("containerd.toml", self.containerd_settings())?;
        start_server("containerd --config=containerd.toml")?;
        self.containerd()?;

        fs::write("kubelet.json", self.kubelet_settings().to_string())?;
        start_server(&format!(
            "kubelet --config=kubelet.json --kubeconfig={} --node-ip={}
             --node-labels=topology.kubernetes.io/zone=zone{}",
            home::kubeconfig().display(),
            self.address(),
            self.0
        ))?;
        self.start_proxy()?;
        process::reap()
    }

    fn join_network(self) -> Result<()> {
        run("ip link set lo up")?;
        // `power_on` adds the interface once this machine exists.
        process::retry(|| run("ip link set eth0 up"))?;
        run(&format!("ip address add {}/24 dev eth0", self.address()))?;
        run(&format!("ip route add default via {}", network::CONTROL_PLANE))?;
        // Packets for a pod that is gone are dropped, as in a cloud's network.
        run(&format!("ip route add blackhole {}", self.pod_range()))?;
        Self::ALL.into_iter().filter(|node| *node != self).try_for_each(Self::add_route_to_pods)?;
        Ok(fs::write("/proc/sys/net/ipv4/ip_forward", "1")?)
    }

    /// Lets the calling machine reach this node's pods.
    pub(super) fn add_route_to_pods(self) -> Result<()> {
        run(&format!("ip route add {} via {}", self.pod_range(), self.address()))
    }

    /// Starts kube-proxy on the calling machine. The zeros leave kernel parameters alone, which it could not set.
    pub(super) fn start_proxy(self) -> Result<()> {
        start_server(&format!(
            "kube-proxy --proxy-mode=nftables --cluster-cidr={POD_RANGE} --hostname-override={}
             --kubeconfig={} --conntrack-max-per-core=0
             --conntrack-tcp-timeout-close-wait=0 --conntrack-tcp-timeout-established=0",
            self.name(),
            home::kubeconfig().display()
        ))
        .map(drop)
    }

    fn pod_network(self) -> Value {
        let routes = json!([{ "dst": "0.0.0.0/0" }]);
        let addresses =
            json!({ "type": "host-local", "subnet": self.pod_range(), "routes": routes });
        json!({ "name": "pods", "cniVersion": "1.0.0", "plugins": [{ "type": "ptp", "ipam": addresses }] })
    }

    /// Turns off all that needs the real root. Any user of a pod may listen on port 80, as is the default of containerd 2.
    fn containerd_settings(self) -> String {
        format!(
            r#"version = 2
            disabled_plugins = ["io.containerd.snapshotter.v1.aufs", "io.containerd.internal.v1.opt"]
            grpc.address = {socket:?}

            [plugins."io.containerd.grpc.v1.cri"]
            cni.bin_dir = {plugins:?}
            cni.conf_dir = {networks:?}
            disable_apparmor = true
            disable_cgroup = true
            disable_hugetlb_controller = true
            enable_unprivileged_ports = true
            restrict_oom_score_adj = true
            sandbox_image = "localhost/{SANDBOX_IMAGE}"
            "#,
            socket = self.socket(),
            plugins = home::programs(),
            networks = self.folder().join("networks"),
        )
    }

    fn kubelet_settings(self) -> Value {
        json!({
            "apiVersion": "kubelet.config.k8s.io/v1beta1",
            "kind": "KubeletConfiguration",
            "containerRuntimeEndpoint": format!("unix://{}", self.socket().display()),
            "volumePluginDir": self.folder().join("plugins"),
            "clusterDomain": "cluster.local",
            "clusterDNS": [network::CONTROL_PLANE],
            "resolvConf": "",
            // Only the cluster's own network reaches the kubelet.
            "authentication": { "anonymous": { "enabled": true }, "webhook": { "enabled": false } },
            "authorization": { "mode": "AlwaysAllow" },
            // It has no cgroups, and no rights on the real machine.
            "featureGates": { "KubeletInUserNamespace": true },
            "cgroupsPerQOS": false,
            "enforceNodeAllocatable": [],
            "makeIPTablesUtilChains": false,
            // The real machine's memory and disk are no reason to evict pods, or to delete images that cannot be pulled again.
            "evictionHard": { "memory.available": "0%" },
            "failSwapOn": false,
            "imageGCHighThresholdPercent": 100,
            "localStorageCapacityIsolation": false,
        })
    }
}

/// Gives the machine its own versions of the folders that Kubernetes writes to.
fn mount_own_folders() -> Result<()> {
    run("mount --types tmpfs tmpfs /run")?;
    for folder in ["var/lib", "var/log"] {
        fs::create_dir_all(folder)?;
        run(&format!("mount --bind {folder} /{folder}"))?;
    }
    // The kubelet's mounts have to reach the containers.
    run("mount --make-rshared /")
}
