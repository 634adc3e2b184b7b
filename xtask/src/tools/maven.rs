//! Java libraries for the tests, from Maven Central: a Kafka broker, Cassandra, Apache Avro, and openapi-generator.

use super::{TOOLS, installed, java, record};
use crate::shell;
use anyhow::{Context, Result};
use std::fs;

/// Fills `.tools/TOOL/lib` with the jars of `artifacts`, each as group, name and version, and of their dependencies.
pub(super) fn install(tool: &str, artifacts: &[[&str; 3]]) -> Result<()> {
    let dependency = |[group, name, version]: &[&str; 3]| {
        format!(
            "    <dependency><groupId>{group}</groupId><artifactId>{name}</artifactId><version>{version}</version></dependency>\n"
        )
    };
    let dependencies: String = artifacts.iter().map(dependency).collect();
    let project = format!(
        r#"<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>outrigger</groupId><artifactId>{tool}</artifactId><version>1</version><packaging>pom</packaging>
  <dependencies>
{dependencies}  </dependencies>
</project>
"#
    );
    if installed(tool, &project) {
        return Ok(());
    }

    java()?;
    let home = empty_folder(tool)?;
    fs::write(format!("{home}/pom.xml"), &project)?;

    let arguments = [
        "--quiet",
        "--batch-mode",
        "dependency:copy-dependencies",
        "-DincludeScope=runtime",
        "-DoutputDirectory=lib",
    ];

    let mut maven = shell::command("mvn", &arguments);
    // Java's optimising compiler would take more time than the download.
    maven.env("JDK_JAVA_OPTIONS", "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC");
    shell::run(maven.current_dir(&home))
        .with_context(|| format!("{tool} could not be installed from Maven Central"))?;
    record(tool, &project)
}

/// Fetches a jar that contains its dependencies, given as `GROUP:NAME:VERSION`, to `.tools/TOOL/NAME.jar`.
pub(super) fn install_jar(tool: &str, artifact: &str) -> Result<()> {
    if installed(tool, artifact) {
        return Ok(());
    }

    java()?;
    let home = empty_folder(tool)?;
    let mut maven = shell::command("mvn", &["--quiet", "--batch-mode", "dependency:copy"]);
    maven.arg(format!("-Dartifact={artifact}"));
    shell::run(maven.args(["-Dmdep.stripVersion=true", "-DoutputDirectory=."]).current_dir(&home))
        .with_context(|| format!("{tool} could not be installed from Maven Central"))?;
    record(tool, artifact)
}

/// Empties the folder of `tool`, since Maven would keep the jars of other versions.
fn empty_folder(tool: &str) -> Result<String> {
    let home = format!("{TOOLS}/{tool}");
    if fs::exists(&home)? {
        fs::remove_dir_all(&home)?;
    }
    fs::create_dir_all(&home)?;
    Ok(home)
}
