//! What is chosen for files of this very repository, and that the table of subjects fits it.

use super::affected_by;
use crate::{
    clients::Language,
    shell,
    test::{
        selection::{Check, Selection},
        subjects, suites,
    },
    tools::Tool,
    tree::Tree,
    workspace::Workspace,
};
use std::{collections::BTreeSet, path::Path, sync::LazyLock};

static WORKSPACE: LazyLock<Workspace> = LazyLock::new(|| Workspace::load().unwrap());
static TREE: LazyLock<Tree> = LazyLock::new(|| {
    shell::enter_root().unwrap();
    Tree::of_repository().unwrap()
});

fn chosen(path: &str) -> Selection {
    affected_by(Path::new(path), &WORKSPACE, &TREE)
}

#[test]
fn a_block_brings_the_crates_above_it_and_its_own_end_to_end_tests() {
    let selection = chosen("crates/blocks/jobs/src/lib.rs");
    for package in ["outrigger-jobs", "outrigger-actors", "outrigger-sim", "outrigger"] {
        assert!(selection.packages.contains(package), "{package}");
    }
    assert!(!selection.packages.contains("outrigger-calls"));
    assert!(selection.has_test("it::jobs::any") && !selection.has_test("it::gateway::any"));
    assert!(selection.pages.contains(Path::new("docs/concepts/jobs.md")));
    assert!(!selection.tools(&TREE).contains(&Tool::Cassandra));
    let left_out = selection.left_out(&WORKSPACE, &TREE).join("\n");
    assert!(left_out.contains("outrigger-calls") && left_out.contains(" gateway,"), "{left_out}");
    assert!(!left_out.contains("outrigger-jobs") && !left_out.contains(" jobs,"), "{left_out}");
}

#[test]
fn a_crate_below_all_blocks_brings_all_end_to_end_tests() {
    let selection = chosen("crates/kernel/src/lib.rs");
    assert!(selection.has_suite("it") && selection.has_suite("connectors"));
    assert!(selection.checks.contains(&Check::Client(Language::Go)));
    let mut usual_tools = Tool::all();
    usual_tools.remove(&Tool::PeerStores);
    assert_eq!(selection.tools(&TREE), usual_tools);
}

#[test]
fn a_unit_test_brings_only_the_packages_that_compile_it() {
    let selection = chosen("crates/blocks/events/src/tests/order.rs");
    assert_eq!(Vec::from_iter(&selection.packages), ["outrigger-events"]);
    assert!(!selection.needs_binary());
    let shared = chosen("crates/blocks/workflow/src/tests/fake_worker.rs");
    assert_eq!(Vec::from_iter(&shared.packages), ["outrigger-sim", "outrigger-workflow"]);
}

#[test]
fn an_end_to_end_test_brings_those_that_use_its_helpers() {
    let selection = chosen("tests/it/curl.rs");
    assert!(selection.has_suite("it::curl") && selection.has_suite("it::sockets"));
    assert!(!selection.has_suite("it::sagas"));
    assert!(chosen("tests/harness/node.rs").has_suite("connectors"));
}

#[test]
fn a_file_brings_the_code_that_reads_it() {
    assert!(chosen("tests/apps/python/workflow_crash.py").has_suite("it::workflows"));
    assert!(chosen("tests/apps/mistakes/new.py").has_suite("it::testkit"));
    assert!(chosen("docs/reference/storage-format.md").packages.contains("outrigger-engine-local"));
    assert!(chosen("components/catalog.tsv").packages.contains("outrigger-connectors"));
}

#[test]
fn a_page_and_a_client_bring_little_else() {
    let page = chosen("docs/concepts/jobs.md");
    assert!(page.packages.is_empty() && page.suites.is_empty());
    assert!(page.has_test(suites::PAGE_SAMPLES));
    let client = chosen("clients/go/outrigger/new.go");
    assert_eq!(client.checks, BTreeSet::from([Check::Client(Language::Go)]));
}

#[test]
fn what_no_rule_covers_brings_everything() {
    for path in ["Cargo.lock", "Cargo.toml", ".cargo/config.toml", "tests/apps/go/go.sum", "new"] {
        let left_out = chosen(path).left_out(&WORKSPACE, &TREE);
        assert!(left_out.is_empty(), "{path}: {left_out:?}");
    }
}

#[test]
fn the_subjects_exist() {
    for subject in subjects::ALL {
        let package = format!("outrigger-{}", subject.name);
        assert!(WORKSPACE.packages.iter().any(|member| member.name == package), "{package}");
        let selection = subjects::about(&package);
        for page in &selection.pages {
            assert!(TREE.is_file(page), "{page:?}");
        }
        for suite in &selection.suites {
            assert!(suites::exists(&TREE, suite), "{suite}");
        }
    }
    for suite in [subjects::DEPLOYMENT, subjects::RELEASED_DATA].concat() {
        assert!(suites::exists(&TREE, suite), "{suite}");
    }
}
