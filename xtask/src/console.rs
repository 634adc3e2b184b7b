//! `cargo xtask console`: builds the page of the web console, checks it, and uses it in a browser.
//!
//! The built files are committed, so that building Outrigger needs no Node. The packages are installed in `.tools/`, and the
//! page's `node_modules` is a link to them.

use crate::{shell, tools};
use anyhow::{Result, bail};
use std::{
    fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    process::Command,
};

const WEB: &str = "crates/blocks/console/web";
pub(crate) const OPENAPI: &str = "docs/reference/openapi.json";
pub(crate) const OPENAPI_TYPESCRIPT: &str = "node_modules/openapi-typescript/bin/cli.js";
pub(crate) const TYPESCRIPT: &str = "node_modules/typescript/bin/tsc";
const BIOME: &str = "node_modules/@biomejs/biome/bin/biome";
/// The picture in the README.
const PICTURE: &str = "docs/console.png";

pub(crate) fn run(arguments: &[String]) -> Result<()> {
    match arguments {
        [] => {
            generate_types()?;
            node(&[&[BIOME, "check", "--write"], &[TYPESCRIPT], &["build.mjs"]])
        }
        [flag] if flag == "--check" => check(),
        [flag] if flag == "--journeys" => {
            let pictures = journeys(&crate::binary()?)?;
            fs::copy(pictures.join("readme.png"), PICTURE)?;
            shell::say(&format!("    wrote {PICTURE}; all screens are in {}", pictures.display()));
            Ok(())
        }
        _ => bail!("console takes --check or --journeys"),
    }
}

/// Fails on a finding of the linter or of the compiler, and if a built file is stale.
pub(crate) fn check() -> Result<()> {
    generate_types()?;
    node(&[&[BIOME, "ci", "--error-on-warnings"], &[TYPESCRIPT], &["build.mjs", "--check"]])
}

/// Writes the types of the API's messages. They are not committed, so they cannot be stale.
fn generate_types() -> Result<()> {
    let mut command = node_command()?;
    command.arg(OPENAPI_TYPESCRIPT).arg(fs::canonicalize(OPENAPI)?);
    // Without the last flag, a member that has a default counts as always present.
    shell::run(command.args(["--output", "openapi.d.ts", "--default-non-nullable=false"]))
}

/// Runs the journeys in Chromium, and answers where the pictures of the screens are.
pub(crate) fn journeys(binary: &Path) -> Result<PathBuf> {
    tools::debian(tools::browser_packages())?;
    let pictures = shell::target()?.join("console");
    fs::create_dir_all(&pictures)?;
    let mut command = node_command()?;
    command.arg(shell::root()?.join("tests/console/journeys.mjs"));
    command.env("OUTRIGGER_BIN", fs::canonicalize(binary)?);
    shell::run(command.env("SCREENSHOTS", fs::canonicalize(&pictures)?))?;
    Ok(pictures)
}

fn node(runs: &[&[&str]]) -> Result<()> {
    runs.iter().try_for_each(|arguments| shell::run(node_command()?.args(*arguments)))
}

/// Node in the page's folder, with the tests' Python on the path.
pub(crate) fn node_command() -> Result<Command> {
    let packages = tools::console(WEB)?;
    let link = Path::new(WEB).join("node_modules");
    if !link.exists() {
        if link.is_symlink() {
            fs::remove_file(&link)?;
        }
        symlink(packages, link)?;
    }

    let python = shell::root()?.join(".tools/python/bin");
    let path = format!("{}:{}", python.display(), std::env::var("PATH").unwrap_or_default());
    let mut command = Command::new("node");
    command.current_dir(WEB).env("PATH", path);
    Ok(command)
}
