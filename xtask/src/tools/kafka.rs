//! A Kafka broker for the tests: its jars, from Maven Central, and a Java that runs them.

use super::{TOOLS, installed, record};
use crate::shell;
use anyhow::{Context, Result};
use std::fs;

/// Also what the folder is recognised by.
const PROJECT: &str = r#"<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>outrigger</groupId><artifactId>kafka</artifactId><version>1</version><packaging>pom</packaging>
  <dependencies>
    <dependency><groupId>org.apache.kafka</groupId><artifactId>kafka_2.13</artifactId><version>4.1.1</version></dependency>
    <dependency><groupId>org.slf4j</groupId><artifactId>slf4j-simple</artifactId><version>1.7.36</version></dependency>
  </dependencies>
</project>
"#;

/// Fills `.tools/kafka/lib`.
pub(super) fn install() -> Result<()> {
    if installed("kafka", PROJECT) {
        return Ok(());
    }
    let home = format!("{TOOLS}/kafka");
    fs::create_dir_all(&home)?;
    fs::write(format!("{home}/pom.xml"), PROJECT)?;
    let arguments = [
        "--quiet",
        "--batch-mode",
        "dependency:copy-dependencies",
        "-DincludeScope=runtime",
        "-DoutputDirectory=lib",
    ];
    shell::run(shell::command("mvn", &arguments).current_dir(&home))
        .context("Kafka could not be installed from Maven Central")?;
    record("kafka", PROJECT)
}
