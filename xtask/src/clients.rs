//! `cargo xtask clients`: lints, type-checks and tests the client libraries. It also builds their packages, and tries those.

use crate::{
    go::Build,
    shell,
    tally::{self, Tally},
    tools,
};
use anyhow::{Context, Result};
use std::{
    env, fs,
    path::{Path, PathBuf},
    process::Command,
};

const PYTHON: &str = "clients/python";
const TYPESCRIPT: &str = "clients/typescript";
const GO: &str = "clients/go";

/// The language of a client library.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Language {
    Python,
    TypeScript,
    Go,
}

impl Language {
    pub(crate) const ALL: [Self; 3] = [Self::Python, Self::TypeScript, Self::Go];

    pub(crate) fn folder(self) -> &'static str {
        match self {
            Self::Python => PYTHON,
            Self::TypeScript => TYPESCRIPT,
            Self::Go => GO,
        }
    }

    /// The shell command that lints the library, and builds its app for the scenarios. It needs no binary.
    fn lints(self) -> &'static str {
        match self {
            Self::Python => {
                "python unasync.py --check && ruff format --no-cache --check . ../scenarios && mypy"
            }
            Self::TypeScript => {
                "npm run --silent build && npm run --silent typecheck && npm run --silent lint && cd ../.. && \
                 lint=clients/typescript/lint && $lint/node_modules/.bin/eslint -c $lint/eslint.config.mjs \
                 --max-warnings 0 tests/apps/javascript/workflow_deploy.js tests/apps/javascript/workflow_repair.js benches/functions/steps.mjs"
            }
            Self::Go => {
                "test -z \"$(gofmt -d . | tee -a /dev/stderr)\" && go vet ./... && go build -o bin/ ./scenario_app"
            }
        }
    }

    /// The shell commands that run the library's own tests, and the scenarios.
    fn tests(self) -> [&'static str; 2] {
        match self {
            Self::Python => ["pytest -q", "pytest -q ../scenarios -k python"],
            Self::TypeScript => ["npm test --silent", "pytest -q ../scenarios -k typescript"],
            Self::Go => ["go test -vet=off -count=1 ./...", "pytest -q ../scenarios -k go"],
        }
    }

    fn lacks_compiler(self) -> bool {
        self == Self::Go && !shell::exists("go")
    }
}

const PYTHON_USE: &str = "python -c 'from outrigger.testing import Runtime\nwith Runtime.start() as it: it.advance(\"1d\")'";
const NODE_USE: &str =
    "node -e 'require(\"outrigger-client/testing\").withRuntime((it) => it.advance(\"1d\"))()'";

pub(crate) fn run() -> Result<()> {
    Language::ALL.into_iter().try_for_each(check)?;
    let binary = crate::binary()?;
    let mut tally = Tally::default();
    for language in Language::ALL {
        tally.add(test(language, &binary)?);
    }
    tally.conclude()
}

/// A shell in `folder`, with the tools on its path.
fn script(folder: impl AsRef<Path>, text: &str) -> Result<Command> {
    let tools = shell::root()?.join(".tools");
    let mut folders =
        Vec::from(["clients/bin", "ruff/bin", "python/bin"].map(|folder| tools.join(folder)));
    folders.extend(env::split_paths(&env::var_os("PATH").unwrap_or_default()));
    let mut command = shell::command("bash", &["-ec", text]);
    command.current_dir(folder).env("PATH", env::join_paths(folders)?).env_remove("OUTRIGGER_BIN");
    Ok(command)
}

fn install(language: Language) -> Result<()> {
    tools::clients()?;
    if language != Language::TypeScript {
        return Ok(());
    }
    // These stay in their folders, where editors and the linter look for them.
    for folder in [TYPESCRIPT, "clients/typescript/lint"] {
        let install = "cmp -s package-lock.json node_modules/installed.json || \
            { npm ci --no-audit --no-fund --ignore-scripts --loglevel=error; cp package-lock.json node_modules/installed.json; }";
        shell::run(&mut script(folder, install)?)?;
    }
    Ok(())
}

/// Fails on a stale generated file, and on a finding of a linter or type checker. Ruff's rules are checked with all other Python.
pub(crate) fn check(language: Language) -> Result<()> {
    install(language)?;
    shell::run(&mut script("clients", "python generate.py --check")?)?;
    if language.lacks_compiler() {
        return Ok(());
    }
    shell::run(Build::Quick.apply(&mut script(language.folder(), language.lints())?))
}

/// Runs the library's own tests, and the scenarios. Each suite counts as one test.
pub(crate) fn test(language: Language, binary: &Path) -> Result<Tally> {
    let mut tally = Tally::default();
    for text in language.tests() {
        if language.lacks_compiler() {
            tally.add(Tally::of_skipped(text, "Go is not installed"));
            continue;
        }
        let mut command = script(language.folder(), text)?;
        Build::Quick.apply(&mut command).env("OUTRIGGER_BIN", fs::canonicalize(binary)?);
        tally.add(tally::run_suite(text, &mut command)?);
    }
    Ok(tally)
}

/// The scenario that kills workers and runtimes, with many more workflows than usual.
pub(crate) fn kill_workflows(binary: &Path) -> Result<Tally> {
    const SCENARIO: &str = "KILLS_WORKFLOWS=10000 pytest -q -rP test_kills.py";
    Language::ALL.into_iter().try_for_each(check)?;
    let mut command = script("clients/scenarios", SCENARIO)?;
    tally::run_suite(SCENARIO, command.env("OUTRIGGER_BIN", fs::canonicalize(binary)?))
}

/// Writes the wheel and the npm package into `out`, each without and with `binary` and the program in the folder `companion`.
pub(crate) fn pack(binary: &Path, companion: Option<&Path>, out: &Path) -> Result<()> {
    install(Language::TypeScript)?;
    let wheels = r#"python -m build --wheel --no-isolation --outdir "$OUT"; WHEEL_BINARY=$BINARY WHEEL_COMPANION=$COMPANION python -m build --wheel --no-isolation --outdir "$OUT""#;
    let tarballs = r#"npm run --silent build; npm run --silent package -- --out "$OUT"; npm run --silent package -- --out "$OUT" --binary "$BINARY" --companion "$COMPANION""#;
    for (folder, text) in [(PYTHON, wheels), (TYPESCRIPT, tarballs)] {
        shell::output(
            script(folder, text)?
                .env("COMPANION", companion.map(Path::as_os_str).unwrap_or_default())
                .env("OUT", fs::canonicalize(out)?)
                .env("BINARY", fs::canonicalize(binary)?),
        )?;
    }
    Ok(())
}

/// A folder outside the checkout, which is removed when this is dropped.
struct Outside(PathBuf);

impl Outside {
    fn folder(&self, name: &str) -> Result<PathBuf> {
        fs::create_dir_all(self.0.join(name))?;
        Ok(self.0.join(name))
    }
}

impl Drop for Outside {
    fn drop(&mut self) {
        drop(fs::remove_dir_all(&self.0));
    }
}

/// Installs and uses the packages, tests the projects of `outrigger new` as their READMEs say, and runs the Java samples.
pub(crate) fn try_packages(binary: &Path) -> Result<Tally> {
    let binary = fs::canonicalize(binary)?;
    let outside =
        Outside(env::temp_dir().join(format!("outrigger-packages-{}", std::process::id())));
    pack(&binary, Some(crate::components::build()?.as_path()), &outside.folder("built")?)?;

    let mut tally = Tally::default();
    let mut run = |folder: &Path, text: &str| -> Result<()> {
        shell::run(script(folder, text)?.env("BINARY", &binary).env("CHECKOUT", shell::root()?))?;
        tally.add(Tally::of_passed());
        Ok(())
    };
    let pip = "python3 -m venv env; . env/bin/activate; pip install --quiet";
    let npm = "echo {} >package.json; npm install --silent --no-audit";
    let own_binary = "OUTRIGGER_BIN=$BINARY";
    for (name, text) in [
        ("wheel", format!("{pip} ../built/*-any.whl; {own_binary} {PYTHON_USE}")),
        (
            "wheel-with-binary",
            format!(
                "{pip} ../built/*linux*.whl; env/bin/outrigger version; env/bin/outrigger-components types; {PYTHON_USE}"
            ),
        ),
        (
            "pip-from-git",
            format!(
                r#"{pip} "git+file://localhost$CHECKOUT#subdirectory={PYTHON}"; {own_binary} {PYTHON_USE}"#
            ),
        ),
        (
            "npm",
            format!("{npm} ../built/*-{}.tgz; {own_binary} {NODE_USE}", env!("CARGO_PKG_VERSION")),
        ),
        (
            "npm-with-binary",
            format!(
                "{npm} ../built/*-linux-*.tgz; node_modules/.bin/outrigger version; node_modules/outrigger-client/bin/outrigger-components types; {NODE_USE}"
            ),
        ),
    ] {
        run(&outside.folder(name)?, &text)?;
    }

    for language in ["python", "typescript", "go"] {
        let project = outside.folder(&format!("{language} shop"))?;
        shell::run(Command::new(&binary).args(["new", "--language", language]).arg(&project))?;
        let readme = fs::read_to_string(project.join("README.md"))?;
        let block = readme
            .split("```")
            .find_map(|block| block.strip_prefix("sh\n"))
            .context("the README has no commands")?;
        run(&project, &format!("export {own_binary}\n{block}"))?;
    }

    tools::java()?;
    run(
        Path::new("tests/apps/java"),
        &format!("{own_binary} mvn --batch-mode --quiet compile exec:exec"),
    )?;
    Ok(tally)
}
