//! Programs that generate clients from an OpenAPI document. openapi-typescript is among the console's packages.

use super::{TOOLS, go_install, maven, python_environment};
use crate::go::Build;
use anyhow::Result;
use std::{fs, path::PathBuf};

/// The lock files, and the program that uses the Python client.
pub(crate) const PINS: &str = "tests/apps/generators";
const OPENAPI_GENERATOR: &str = "org.openapitools:openapi-generator-cli:7.27.0";
const OAPI_CODEGEN: &str = "github.com/oapi-codegen/oapi-codegen/v2/cmd/oapi-codegen@v2.9.0";

/// Installs openapi-generator, and returns its jar.
pub(crate) fn openapi_generator() -> Result<PathBuf> {
    maven::install_jar("openapi-generator", OPENAPI_GENERATOR)?;
    Ok(fs::canonicalize(format!("{TOOLS}/openapi-generator/openapi-generator-cli.jar"))?)
}

/// Installs openapi-python-client, and returns the folder that holds it and its Python.
pub(crate) fn openapi_python_client() -> Result<PathBuf> {
    python_environment("openapi-python-client", &format!("{PINS}/requirements.txt"))?;
    Ok(fs::canonicalize(format!("{TOOLS}/openapi-python-client/bin"))?)
}

/// Installs oapi-codegen, and returns the program.
pub(crate) fn oapi_codegen() -> Result<PathBuf> {
    go_install("oapi-codegen", OAPI_CODEGEN, Build::Quick)?;
    Ok(fs::canonicalize(format!("{TOOLS}/oapi-codegen/oapi-codegen"))?)
}
