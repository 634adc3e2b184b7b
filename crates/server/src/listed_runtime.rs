//! [`ListedRuntime`]: a runtime that shares the store, and how its version is shown.

use outrigger_coordination::{App, Instance};
use outrigger_kernel::AppName;
use schemars::JsonSchema;
use semver::{BuildMetadata, Version};
use serde::{Deserialize, Serialize};
use std::fmt;

/// What the releases 0.1 to 0.4 all call themselves.
const UNNUMBERED_REPORTED: &str = "0.1.0";
const UNNUMBERED_SHOWN: &str = "0.4 or earlier";
const UNKNOWN_SHOWN: &str = "an unknown version";

/// A release of Outrigger. Later releases are greater.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Release {
    /// One of 0.1 to 0.4.
    Unnumbered,
    Numbered(Version),
}

impl Release {
    /// Reads a version as a runtime reports it, or as it is shown.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        // The earliest releases leave the version out of the list of running processes.
        if ["", UNNUMBERED_REPORTED, UNNUMBERED_SHOWN].contains(&text) {
            return Some(Self::Unnumbered);
        }
        let version = Version::parse(text).ok()?;
        // Two builds of one version are no upgrade.
        Some(Self::Numbered(Version { build: BuildMetadata::EMPTY, ..version }))
    }
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unnumbered => f.write_str(UNNUMBERED_SHOWN),
            Self::Numbered(version) => write!(f, "{version}"),
        }
    }
}

/// The version that a runtime has `reported`, for people to read.
#[must_use]
pub fn shown(reported: &str) -> String {
    Release::parse(reported).map_or_else(|| UNKNOWN_SHOWN.to_owned(), |release| release.to_string())
}

/// A runtime that shares the store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ListedRuntime {
    /// The id of its process in the registry.
    pub process: String,
    /// That process's id on its machine.
    pub pid: u32,
    /// Its apps, as `namespace/id` outside the default namespace.
    pub apps: Vec<String>,
    /// Where other hosts reach it or its cluster node, if that is known.
    pub address: Option<String>,
    /// Its version, such as `0.5.0` or `0.4 or earlier`.
    pub version: String,
    /// The newest version among the runtimes, if its own is older.
    pub upgrade_to: Option<String>,
}

impl ListedRuntime {
    /// A registered process, not yet [compared](crate::registry::versions::mark_behind) with the others.
    #[must_use]
    pub fn new(instance: &Instance, apps: &[App]) -> Self {
        let addresses = [&instance.node, &instance.direct_address];
        Self {
            process: instance.id.clone(),
            pid: instance.pid,
            apps: apps
                .iter()
                .map(|app| AppName::new(&app.namespace, &app.id).storage_name())
                .collect(),
            address: addresses.into_iter().find(|address| !address.is_empty()).cloned(),
            version: shown(&instance.version),
            upgrade_to: None,
        }
    }
}

impl fmt::Display for ListedRuntime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "process {}", self.pid)?;
        if !self.apps.is_empty() {
            write!(f, " ({})", self.apps.join(", "))?;
        }
        if let Some(address) = &self.address {
            write!(f, " at {address}")?;
        }
        write!(f, " runs {}", self.version)
    }
}
