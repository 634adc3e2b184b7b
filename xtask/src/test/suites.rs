//! The end-to-end tests by name, and their source files.
//!
//! A *suite* is a test program, or a module or test in it, written as a Rust path: `it`, `it::actors`, `it::released::actors`.

use crate::{checked::END_TO_END, tree::Tree};
use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

const HOME: &str = "tests";
/// The test that types the samples of the manual. `OUTRIGGER_PAGES` tells it which pages.
pub(super) const PAGE_SAMPLES: &str = "it::documents::the_samples_work_as_typed";
pub(super) const TUTORIAL: &str = "it::documents::the_tutorial_works_as_typed";

/// Whether `inner` is the suite `outer`, or a part of it.
pub(super) fn contains(outer: &str, inner: &str) -> bool {
    inner.strip_prefix(outer).is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
}

pub(super) fn program(suite: &str) -> &str {
    suite.split("::").next().unwrap_or_default()
}

/// The outermost module in the name of `suite`.
pub(super) fn module(suite: &str) -> &str {
    suite.split("::").nth(1).unwrap_or_default()
}

/// The outermost module that the file at `path` belongs to; for `main.rs`, the whole program.
pub(super) fn of_file(path: &Path) -> Option<String> {
    let mut names = path.strip_prefix(HOME).ok()?.iter().filter_map(|name| name.to_str());
    let program = names.next().filter(|name| END_TO_END.contains(name))?;
    let module = names.next()?.trim_end_matches(".rs");
    Some(if module == "main" { program.to_owned() } else { format!("{program}::{module}") })
}

/// The outermost modules of `program`.
pub(super) fn of_program(tree: &Tree, program: &str) -> BTreeSet<String> {
    let folder = Path::new(HOME).join(program);
    let sources = tree.below(&folder).filter(|path| is_rust(path));
    sources.filter_map(of_file).filter(|suite| suite != program).collect()
}

pub(super) fn is_rust(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "rs")
}

/// The source of `suite`: its own files, and those of the modules around it.
fn own_source(tree: &Tree, suite: &str) -> String {
    let mut place = PathBuf::from(HOME);
    let mut files = Vec::new();
    for name in suite.split("::") {
        place.push(name);
        files.extend([place.with_extension("rs"), place.join("mod.rs")]);
    }
    files.extend(tree.below(&place).filter(|path| is_rust(path)).map(Path::to_owned));
    files.iter().filter_map(|file| tree.text(file)).collect()
}

/// `suite`, and the modules of its program that it takes helpers from, directly or not.
fn with_helpers(tree: &Tree, suite: &str) -> BTreeSet<String> {
    let modules = of_program(tree, program(suite));
    let mut found = BTreeSet::from([suite.to_owned()]);
    let mut waiting = vec![suite.to_owned()];
    while let Some(user) = waiting.pop() {
        let source = own_source(tree, &user);
        let names = imported_names(&source);
        for used in modules.iter().filter(|path| names.contains(module(path))) {
            if !contains(used, &user) && found.insert(used.clone()) {
                waiting.push(used.clone());
            }
        }
    }
    found
}

/// `suite`, and the modules of its program that take helpers from it.
pub(super) fn with_users(tree: &Tree, suite: &str) -> BTreeSet<String> {
    let mut users = of_program(tree, program(suite));
    users.retain(|module| with_helpers(tree, module).contains(suite));
    users.insert(suite.to_owned());
    users
}

/// Whether `suite` is a module with a file of its own, or a function in one.
#[cfg(test)]
pub(super) fn exists(tree: &Tree, suite: &str) -> bool {
    let place: PathBuf = [HOME].into_iter().chain(suite.split("::")).collect();
    let function = format!("fn {}(", suite.rsplit("::").next().unwrap_or_default());
    tree.has(&place)
        || tree.is_file(&place.with_extension("rs"))
        || own_source(tree, suite).contains(&function)
}

/// The source of `suite` and of its helpers.
pub(super) fn source(tree: &Tree, suite: &str) -> String {
    with_helpers(tree, suite).iter().map(|suite| own_source(tree, suite)).collect()
}

/// The words of the paths that begin with `crate::` or `super::`. Some are no modules, which only selects more than is needed.
fn imported_names(source: &str) -> BTreeSet<&str> {
    let is_word = |letter: char| letter.is_alphanumeric() || letter == '_';
    let paths = ["crate::", "super::"].into_iter().flat_map(|root| source.split(root).skip(1));
    let paths = paths.filter_map(|rest| rest.split([';', '(']).next());
    paths.flat_map(|path| path.split(move |letter| !is_word(letter))).collect()
}

#[cfg(test)]
mod tests {
    use super::{contains, with_helpers};
    use crate::tree::Tree;

    #[test]
    fn a_suite_is_no_part_of_one_whose_name_it_extends() {
        assert!(contains("it::cluster", "it::cluster::faults::a_node_is_killed"));
        assert!(contains("it", "it::cluster"));
        assert!(!contains("connectors::redis", "connectors::redis_state"));
    }

    #[test]
    fn helpers_are_followed_through_other_modules() {
        let tree = Tree::of(&[
            ("tests/it/cluster.rs", "mod faults;"),
            ("tests/it/cluster/faults.rs", "use crate::{\n    hosts::Host,\n};\nfn jobs() {}"),
            ("tests/it/hosts.rs", "fn start() { super::curl::get(1); }"),
            ("tests/it/curl.rs", ""),
            ("tests/it/jobs.rs", ""),
        ]);
        let found = Vec::from_iter(with_helpers(&tree, "it::cluster"));
        assert_eq!(found, ["it::cluster", "it::curl", "it::hosts"]);
    }
}
