//! Installations of the chart.

use super::{IMAGE, Namespace, RELEASE, RELEASED_IMAGE, SYSTEM, helm};
use anyhow::Result;
use outrigger_tests::tools;

const CHART: &str = "deploy/helm/outrigger";
const RELEASED_CHART: &str = "tests/released/chart";
/// The nodes are as small as the real machine, and hold several releases.
const SMALL_REQUESTS: &str = "resources.requests.cpu=10m,resources.requests.memory=64Mi";

/// A release named [`RELEASE`]. Only the shared one has the controller. Values are given as for `--set`.
pub(crate) struct Release {
    pub(crate) namespace: Namespace,
}

impl Release {
    pub(crate) fn shared() -> Self {
        Self { namespace: Namespace::existing(SYSTEM) }
    }

    /// Installs the chart, and waits until the store is ready.
    pub(crate) fn install_in(namespace: Namespace, values: &[&str]) -> Result<Self> {
        let release = Self { namespace };
        release.deploy(&["install", "--set", SMALL_REQUESTS], CHART, IMAGE, values)?;
        Ok(release)
    }

    /// Installs the released chart with the released binary.
    pub(crate) fn install_released(prefix: &str, values: &[&str]) -> Result<Self> {
        let release = Self { namespace: Namespace::create(prefix)? };
        release.deploy(
            &["install", "--set", SMALL_REQUESTS],
            RELEASED_CHART,
            RELEASED_IMAGE,
            values,
        )?;
        Ok(release)
    }

    /// Upgrades to the chart and binary under test, and waits until all nodes of the store are replaced.
    pub(crate) fn upgrade(&self, values: &[&str]) -> Result<()> {
        self.wait_for_store()?;
        self.deploy(&["upgrade", "--reuse-values"], CHART, IMAGE, values)
    }

    fn deploy(&self, verb: &[&str], chart: &str, image: &str, values: &[&str]) -> Result<()> {
        let chart = tools::root().join(chart).display().to_string();
        let image = format!("--set=image={image}");
        let mut arguments = verb.to_vec();
        arguments.extend([RELEASE, &chart, &image, "--namespace", &self.namespace.name]);
        arguments.extend(values.iter().flat_map(|value| ["--set", value]));
        helm(&arguments)?;
        self.wait_for_store()
    }

    fn wait_for_store(&self) -> Result<()> {
        self.namespace.rollout(&format!("statefulset/{RELEASE}"))
    }
}
