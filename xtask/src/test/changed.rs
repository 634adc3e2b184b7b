//! `cargo xtask test --changed`: chooses the checks that a changed file can affect.
//!
//! For a crate, these are the tests that have its code in them, and the end-to-end tests [about it](super::subjects). A page, a
//! fixture or a test app affects the code that names it. A file that no rule covers affects everything.

use super::{
    selection::{Check, Selection},
    subjects, suites,
};
use crate::{
    checked,
    clients::Language,
    shell,
    tree::Tree,
    workspace::{Package, Workspace},
};
use anyhow::{Context, Result};
use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

/// The package of the binary.
const BINARY: &str = "outrigger";
/// Its library is the harness of the end-to-end tests.
const HARNESS: &str = "outrigger-tests";
/// The files that say which version of an SDK or a server is installed.
const PINS: [&str; 5] =
    ["requirements.txt", "package.json", "package-lock.json", "go.mod", "go.sum"];

/// The files that differ from the point at which `HEAD` has left `base`, committed or not.
pub(super) fn files_since(base: &str) -> Result<BTreeSet<PathBuf>> {
    let git = |arguments: &[&str]| shell::output(&mut shell::command("git", arguments));
    let fork = git(&["merge-base", "--end-of-options", base, "HEAD"])
        .with_context(|| format!("'{base}' is no commit or branch that HEAD has a history with"))?;
    // Without detection of renames, a moved file counts at both places.
    let tracked = git(&["diff", "--name-only", "--no-renames", "-z", fork.trim()])?;
    let new = git(&["ls-files", "--others", "--exclude-standard", "-z"])?;
    let names = tracked.split_terminator('\0').chain(new.split_terminator('\0'));
    Ok(names.map(PathBuf::from).collect())
}

pub(super) fn affected_by(path: &Path, workspace: &Workspace, tree: &Tree) -> Selection {
    let readers = readers(path, tree);
    let is_app = path.starts_with("tests/apps") && !PINS.iter().any(|name| path.ends_with(name));
    let mut selection = match by_place(path, workspace, tree) {
        Some(selection) => selection,
        None if is_app && !readers.is_empty() => Selection::default(),
        None => return Selection::everything(workspace),
    };
    for reader in readers {
        selection.add(of_code(reader, workspace, tree).unwrap_or_default());
    }
    selection
}

/// What follows from the folder of a file; `None` if nothing does.
fn by_place(path: &Path, workspace: &Workspace, tree: &Tree) -> Option<Selection> {
    let checks = |checks: &[Check]| Selection {
        checks: checks.iter().copied().collect(),
        ..Selection::default()
    };
    let is_in = |folder: &str| path.starts_with(folder);
    if is_in("clients") {
        return Some(of_client(path));
    }
    if path.extension().is_some_and(|extension| extension == "md") || is_in("docs") {
        let mut selection = of_page(path, tree);
        selection.add(checks(if is_in("examples") { &[Check::Examples] } else { &[] }));
        return Some(selection);
    }
    if is_in("examples/09-undo-what-was-done") || is_in("tests/apps/rust") {
        let mut selection = of_suites(&["it::clients"]);
        selection.checks.insert(Check::Dependencies);
        return Some(selection);
    }

    if is_in("examples") {
        // The companion's check also formats the Go files of the examples.
        Some(checks(&[Check::Examples, Check::Companion]))
    } else if is_in("components") {
        Some(checks(&[Check::Companion, Check::Examples]))
    } else if is_in("crates/blocks/console/web") || is_in("tests/console") {
        Some(checks(&[Check::ConsolePage, Check::Journeys]))
    } else if is_in("crates/blocks/console/assets") {
        let mut selection = of_code(path, workspace, tree)?;
        selection.checks.insert(Check::ConsolePage);
        Some(selection)
    } else if is_in("xtask/book") {
        Some(checks(&[Check::Book]))
    } else if is_in("xtask") {
        Some(Selection::everything(workspace))
    } else if is_in("deny.toml") {
        Some(checks(&[Check::Dependencies]))
    } else if is_in("deploy") {
        Some(of_suites(subjects::DEPLOYMENT))
    } else if is_in("tests/released") && !suites::is_rust(path) {
        let mut selection = of_suites(subjects::RELEASED_DATA);
        selection.packages.insert(HARNESS.to_owned());
        Some(selection)
    } else if is_in("tests/apps") {
        None
    } else {
        of_code(path, workspace, tree)
    }
}

fn of_suites(suites: &[&str]) -> Selection {
    let suites = suites.iter().map(|suite| (*suite).to_owned()).collect();
    Selection { suites, ..Selection::default() }
}

fn of_client(path: &Path) -> Selection {
    let own = Language::ALL.into_iter().find(|language| path.starts_with(language.folder()));
    let languages = own.map_or(Language::ALL.to_vec(), |language| vec![language]);
    let mut selection = Selection::default();
    selection.checks.extend(languages.iter().copied().map(Check::Client));
    if own.is_some() {
        // `outrigger new` has a copy of each library.
        selection.packages.insert(BINARY.to_owned());
    }

    if own == Some(Language::Python) {
        selection.checks.insert(Check::Examples);
        selection.suites.insert(suites::PAGE_SAMPLES.to_owned());
    }
    selection
}

fn of_page(path: &Path, tree: &Tree) -> Selection {
    let mut selection = Selection::default();
    selection.checks.insert(Check::Book);
    let is_one_of = |places: &[&str]| places.iter().any(|place| path.starts_with(place));
    if is_one_of(&["README.md", "docs/start.md", "docs/concepts", "docs/operate"]) {
        // A deleted page has no samples.
        if tree.is_file(path) {
            selection.pages.insert(path.to_owned());
        }
    } else if is_one_of(&["docs/tutorial.md"]) {
        selection.suites.insert(suites::TUTORIAL.to_owned());
    } else if is_one_of(&["docs/connect"]) {
        let name = path.file_stem().unwrap_or_default().to_string_lossy();
        selection.suites.insert(format!("it::documents::connect::{name}"));
    } else if is_one_of(&["docs/reference"]) {
        selection.checks.insert(Check::GeneratedPages);
    }

    if path.ends_with("openapi.json") {
        // The types of the console and of the clients are generated from it.
        selection.checks.insert(Check::ConsolePage);
        selection.checks.extend(Language::ALL.map(Check::Client));
    }
    selection
}

/// What a file of a package affects.
fn of_code(path: &Path, workspace: &Workspace, tree: &Tree) -> Option<Selection> {
    if let Some(suite) = suites::of_file(path) {
        return Some(Selection {
            suites: suites::with_users(tree, &suite),
            ..Selection::default()
        });
    }

    let package = workspace.owner(path)?;
    let mut selection = Selection::default();
    selection.packages.insert(package.name.clone());
    if path.ends_with("Cargo.toml") {
        selection.checks.insert(Check::Dependencies);
    }
    if is_only_for_tests(path, package) {
        return Some(selection);
    }
    selection.packages.extend(workspace.tested_with(&package.name).into_iter().map(str::to_owned));

    let is_in_binary = workspace.built_on(&package.name).contains(BINARY);
    if is_in_binary {
        selection.add(subjects::about(&package.name));
    } else if selection.packages.contains(HARNESS) {
        selection.add(of_suites(&checked::END_TO_END));
    }
    Some(selection)
}

/// Whether no other package can contain the file's code.
fn is_only_for_tests(path: &Path, package: &Package) -> bool {
    let inside = path.strip_prefix(&package.folder).unwrap_or(path);
    if package.name == HARNESS {
        return ["blocks", "kubernetes", "released"]
            .iter()
            .any(|folder| inside.starts_with(folder));
    }
    inside.iter().any(|name| name == "tests" || name == "tests.rs" || name == "examples")
}

/// The Rust files that read the file at `path`, or have it compiled in.
fn readers<'a>(path: &Path, tree: &'a Tree) -> Vec<&'a Path> {
    // Code names a file with its folder or without, or it names only the folder.
    let folder = path.parent().unwrap_or(path);
    let mut endings = vec![last_names(path)];
    if path.starts_with("tests") && !suites::is_rust(path) {
        endings.extend(path.file_name().map(|name| name.to_string_lossy().into_owned()));
        endings.push(last_names(folder));
    }

    let literals: Vec<String> = endings.iter().map(|ending| format!("{ending}\"")).collect();
    let names_it = |line: &str| literals.iter().any(|literal| line.contains(literal));
    let reads_it = |file: &Path, text: &str| {
        if !names_it(text) {
            return false;
        }
        // Elsewhere a page is named in order to tell users of it.
        let includes = |line: &str| line.contains("include_") || line.contains("#[path");
        let is_test = file.iter().any(|name| name == "tests" || name == "tests.rs");
        is_test || text.lines().any(|line| names_it(line) && includes(line))
    };

    // The tests of this module name many files, and read none.
    let sources =
        tree.texts().filter(|(file, _)| suites::is_rust(file) && !file.starts_with("xtask"));
    sources.filter(|(file, text)| reads_it(file, text)).map(|(file, _)| file).collect()
}

/// The last two names of `path`. What comes before them differs with the place from which code names a file.
fn last_names(path: &Path) -> String {
    let skipped = path.iter().count().saturating_sub(2);
    path.iter().skip(skipped).collect::<PathBuf>().to_string_lossy().into_owned()
}

#[cfg(test)]
mod tests;
