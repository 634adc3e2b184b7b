//! The servers that only the tests of the companion need. None of these packages starts a service.

use super::{conda, debian};
use anyhow::Result;
use std::path::Path;

pub(crate) fn install() -> Result<()> {
    mariadb()?;
    debian_unless("/usr/lib/python3/dist-packages/aiosmtpd", "python3-aiosmtpd")?;
    conda("mongodb", &["mongodb=8.0.23", "pymongo"])?;
    mosquitto()
}

pub(crate) fn mosquitto() -> Result<()> {
    conda("mosquitto", &["mosquitto=2.0.20"])
}

pub(crate) fn mariadb() -> Result<()> {
    debian_unless("/usr/sbin/mariadbd", "mariadb-server-core")
}

fn debian_unless(installed: &str, package: &str) -> Result<()> {
    if Path::new(installed).exists() { Ok(()) } else { debian(&[package]) }
}
