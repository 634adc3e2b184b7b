//! Java libraries for the tests, from Maven Central: a Kafka broker, Cassandra, and Apache Avro.

use super::{TOOLS, installed, record};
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
    let home = format!("{TOOLS}/{tool}");
    fs::create_dir_all(&home)?;
    fs::write(format!("{home}/pom.xml"), &project)?;
    let arguments = [
        "--quiet",
        "--batch-mode",
        "dependency:copy-dependencies",
        "-DincludeScope=runtime",
        "-DoutputDirectory=lib",
    ];
    shell::run(shell::command("mvn", &arguments).current_dir(&home))
        .with_context(|| format!("{tool} could not be installed from Maven Central"))?;
    record(tool, &project)
}
