//! The programs of Kubernetes, and of the test cluster's nodes.

use super::{TOOLS, absent, conda, debian, installed, record};
use crate::shell;
use anyhow::{Context, Result};
use serde_json::Value;
use std::{
    fs,
    path::{Path, PathBuf},
};

const KUBERNETES: &str = "1.34.3";
const GATEWAY_API: &str = "sigs.k8s.io/gateway-api@v1.4.1";
const CONTAINER_PACKAGES: [&str; 4] =
    ["busybox-static", "containerd", "containernetworking-plugins", "runc"];

/// Folders of the tools, and the programs in them that the cluster runs.
const PROGRAMS: &[(&str, &[&str])] = &[
    ("kubernetes/bin", &["etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler"]),
    ("kubernetes-node/bin", &["coredns", "kube-proxy", "kubectl", "kubelet"]),
    ("helm/bin", &["helm"]),
    ("containers/bin", &["busybox"]),
    ("containers/usr/bin", &["containerd", "containerd-shim-runc-v2", "ctr"]),
    ("containers/usr/sbin", &["runc"]),
    ("containers/usr/lib/cni", &["host-local", "loopback", "ptp"]),
];

/// Installs what the tests without pods need too.
pub(super) fn control_plane_and_helm() -> Result<()> {
    conda("kubernetes", &[&format!("kubernetes-server={KUBERNETES}"), "etcd=3.4.16"])?;
    conda("helm", &["kubernetes-helm=4.2.0"])
}

/// Installs all programs of the test cluster, and returns them.
pub(crate) fn install() -> Result<Vec<PathBuf>> {
    debian(&absent(&[
        ("ip", "iproute2"),
        ("nft", "nftables"),
        ("openssl", "openssl"),
        ("pgrep", "procps"),
    ]))?;
    fs::create_dir_all(TOOLS)?;
    control_plane_and_helm()?;

    let node = format!("kubernetes-node={KUBERNETES}");
    let client = format!("kubernetes-client={KUBERNETES}");
    conda("kubernetes-node", &[&node, &client, "coredns=1.8.4"])?;
    container_runtime()?;
    gateway_api()?;
    let paths = PROGRAMS.iter().flat_map(|(folder, names)| {
        names.iter().map(move |name| Path::new(TOOLS).join(folder).join(name))
    });
    Ok(paths.collect())
}

/// The definitions of Gateway API, from its Go module. Tests in the cluster's network cannot fetch them.
fn gateway_api() -> Result<()> {
    const TOOL: &str = "gateway-api";
    const EXPERIMENTAL: [&str; 2] = ["tcproutes", "tlsroutes"];
    let pins = format!("{GATEWAY_API} {}", EXPERIMENTAL.join(" "));
    if installed(TOOL, &pins) {
        return Ok(());
    }

    let module =
        shell::output(&mut shell::command("go", &["mod", "download", "-json", GATEWAY_API]))?;
    let module: Value = serde_json::from_str(&module)?;
    let source = Path::new(module["Dir"].as_str().context("Go names no folder of the module")?);
    let home = Path::new(TOOLS).join(TOOL);
    fs::create_dir_all(&home)?;
    for definition in fs::read_dir(source.join("config/crd/standard"))? {
        let definition = definition?;
        fs::write(home.join(definition.file_name()), fs::read(definition.path())?)?;
    }
    for plural in EXPERIMENTAL {
        let file = format!("gateway.networking.k8s.io_{plural}.yaml");
        fs::write(home.join(&file), fs::read(source.join("config/crd/experimental").join(&file))?)?;
    }
    record(TOOL, &pins)
}

/// Debian's packages are only unpacked, since installing them would start containerd on this machine.
fn container_runtime() -> Result<()> {
    const TOOL: &str = "containers";
    let pins = CONTAINER_PACKAGES.join(" ");
    if installed(TOOL, &pins) {
        return Ok(());
    }

    let home = Path::new(TOOLS).join(TOOL);
    let downloads = home.join("downloads");
    fs::create_dir_all(&downloads)?;
    shell::run(&mut shell::command("apt-get", &["update", "-qq"]))?;
    let mut download = shell::command("apt-get", &["download", "-qq"]);
    shell::run(download.args(CONTAINER_PACKAGES).current_dir(&downloads))
        .with_context(|| format!("the test cluster needs the Debian packages {pins}"))?;
    for package in fs::read_dir(&downloads)? {
        shell::run(shell::command("dpkg-deb", &["--extract"]).arg(package?.path()).arg(&home))?;
    }
    fs::remove_dir_all(downloads)?;
    record(TOOL, &pins)
}
