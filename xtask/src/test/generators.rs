//! The part `generators` of the long tests: four tools each make a client of the OpenAPI document as it is committed.
//!
//! A tool that does not understand an operation may leave it out and still succeed, so each is looked for in the client.
//! The clients stay in `target/generators`.

use crate::{
    console::{self, OPENAPI, OPENAPI_TYPESCRIPT, TYPESCRIPT},
    shell,
    tally::Tally,
    tools::generators::{self, PINS},
};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    process::Command,
};

/// Generates a client in an empty folder, compiles it, and returns the names of its operations.
type Generate = fn(document: &Path, folder: &Path) -> Result<Vec<String>>;

const GENERATORS: [(&str, Generate); 4] = [
    ("openapi-python-client", openapi_python_client),
    ("openapi-generator", openapi_generator),
    ("openapi-typescript", openapi_typescript),
    ("oapi-codegen", oapi_codegen),
];

pub(super) fn run() -> Result<Tally> {
    let document = fs::canonicalize(OPENAPI)?;
    let ids = operation_ids(&document)?;
    let mut tally = Tally::default();
    for (tool, generate) in GENERATORS {
        let folder = shell::target()?.join("generators").join(tool);
        if folder.exists() {
            fs::remove_dir_all(&folder)?;
        }
        fs::create_dir_all(&folder)?;
        let names = generate(&document, &fs::canonicalize(folder)?).context(tool)?;
        let names: BTreeSet<String> = names.iter().map(|name| folded(name)).collect();
        let missing: Vec<&String> = ids.iter().filter(|id| !names.contains(&folded(id))).collect();
        ensure!(missing.is_empty(), "{tool} leaves out {missing:?}");
        shell::say(&format!("    {tool}: all {} operations", ids.len()));
        tally.add(Tally::of_passed());
    }
    Ok(tally)
}

fn operation_ids(document: &Path) -> Result<Vec<String>> {
    let document: Value = serde_json::from_slice(&fs::read(document)?)?;
    let paths = document["paths"].as_object().context("the document has no paths")?;
    let operations = paths.values().filter_map(Value::as_object).flat_map(|path| path.values());
    operations
        .map(|operation| {
            Ok(operation["operationId"].as_str().context("an operation has no id")?.to_owned())
        })
        .collect()
}

/// `name` without what differs between the conventions of languages.
fn folded(name: &str) -> String {
    name.replace('_', "").to_lowercase()
}

fn openapi_python_client(document: &Path, folder: &Path) -> Result<Vec<String>> {
    let programs = generators::openapi_python_client()?;
    let mut generate = Command::new(programs.join("openapi-python-client"));
    generate.args(["generate", "--meta", "none", "--output-path", "generated", "--path"]);
    // It looks for its formatter on the path.
    let output = generate.arg(document).current_dir(folder).env("PATH", &programs).output()?;
    let said = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{said}");
    // It warns of each media type that it skips. Any other warning means that a model or a response is missing.
    let warnings = said.matches("WARNING parsing").count() + said.matches("Unable to ").count();
    ensure!(warnings == said.matches("Unsupported content type").count(), "{said}");

    let mut runtime = Command::new(fs::canonicalize(crate::binary()?)?);
    runtime.args(["run", "--app-id", "generated", "--data-dir", "data", "--log-level", "error"]);
    runtime.args(["--http-port", "0", "--grpc-port", "0", "--metrics-port", "0", "--"]);
    runtime.arg(programs.join("python")).arg(fs::canonicalize(PINS)?.join("use_client.py"));
    runtime.env_clear().env("HOME", folder).env("PYTHONPATH", folder);
    shell::run(runtime.current_dir(folder))?;

    let mut modules = Vec::new();
    for block in entries(&folder.join("generated/api"))?.iter().filter(|path| path.is_dir()) {
        modules.extend(entries(block)?);
    }
    Ok(modules.iter().filter_map(|path| Some(path.file_stem()?.to_str()?.to_owned())).collect())
}

fn openapi_generator(document: &Path, folder: &Path) -> Result<Vec<String>> {
    // The run is too short for the optimising compiler to pay off.
    let mut generate = shell::command("java", &["-XX:TieredStopAtLevel=1", "-jar"]);
    generate.arg(generators::openapi_generator()?);
    generate.args(["generate", "--generator-name", "typescript-fetch"]);
    generate.args(["--global-property", "apiDocs=false,modelDocs=false"]);
    shell::output(generate.arg("--input-spec").arg(document).arg("--output").arg(folder))?;
    check_typescript(&folder.join("index.ts"))?;
    let mut names = Vec::new();
    for file in entries(&folder.join("apis"))? {
        names.extend(names_after("async ", &file)?);
    }
    Ok(names)
}

fn openapi_typescript(document: &Path, folder: &Path) -> Result<Vec<String>> {
    let file = folder.join("client.ts");
    let mut generate = console::node_command()?;
    shell::run(generate.arg(OPENAPI_TYPESCRIPT).arg(document).arg("--output").arg(&file))?;
    check_typescript(&file)?;
    names_after("operations[\"", &file)
}

fn oapi_codegen(document: &Path, folder: &Path) -> Result<Vec<String>> {
    let file = folder.join("client.go");
    let mut generate = Command::new(generators::oapi_codegen()?);
    for pins in ["go.mod", "go.sum"] {
        fs::copy(Path::new(PINS).join(pins), folder.join(pins))?;
    }
    generate.args(["-generate", "types,client", "-package", "generated", "-o"]);
    shell::run(generate.arg(&file).arg(document).current_dir(folder))?;
    shell::run(shell::command("go", &["build", "-gcflags=-N -l"]).current_dir(folder))?;
    // An operation that takes only bytes has only the method with this ending.
    let methods = names_after("func (c *Client) ", &file)?;
    Ok(methods.iter().map(|name| name.trim_end_matches("WithBody").to_owned()).collect())
}

fn check_typescript(file: &Path) -> Result<()> {
    let mut compiler = console::node_command()?;
    compiler.args([TYPESCRIPT, "--strict", "--noEmit", "--skipLibCheck"]);
    shell::run(compiler.args(["--target", "esnext", "--module", "preserve"]).arg(file))
}

/// The identifiers that follow `prefix` in `file`.
fn names_after(prefix: &str, file: &Path) -> Result<Vec<String>> {
    let name = |rest: &str| rest.chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect();
    Ok(fs::read_to_string(file)?.split(prefix).skip(1).map(name).collect())
}

fn entries(folder: &Path) -> Result<Vec<PathBuf>> {
    fs::read_dir(folder)?.map(|entry| Ok(entry?.path())).collect()
}
