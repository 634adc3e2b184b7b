//! Checks that the chart, the clients and the deployment files carry the version of the workspace.

use crate::tree::Tree;
use std::path::Path;

const WORKSPACE_VERSION: &str = env!("CARGO_PKG_VERSION");

/// Files that declare a version, each with the text before it. Only the first line that begins so counts.
const DECLARATIONS: [(&str, &str); 6] = [
    ("deploy/helm/outrigger/Chart.yaml", "version: "),
    ("deploy/helm/outrigger/Chart.yaml", "appVersion: "),
    ("clients/python/pyproject.toml", "version = \""),
    ("clients/typescript/package.json", "  \"version\": \""),
    ("clients/typescript/package-lock.json", "  \"version\": \""),
    // The lock file lists the package itself before its dependencies.
    ("clients/typescript/package-lock.json", "      \"version\": \""),
];

/// What precedes the version in the names of the image and of the clients' packages.
const ARTEFACTS: [&str; 3] = ["outrigger:", "outrigger_client-", "outrigger-client-"];
/// Where those names are looked for.
const FOLDERS: [&str; 3] = ["deploy", "clients", "docs"];
/// It names earlier releases on purpose.
const UPGRADES_PAGE: &str = "docs/operate/upgrades.md";

pub(super) fn check(tree: &Tree) -> Vec<String> {
    let mut findings = declarations(tree, WORKSPACE_VERSION);
    findings.extend(artefacts(tree, WORKSPACE_VERSION));
    findings
}

fn declarations(tree: &Tree, version: &str) -> Vec<String> {
    let mut findings = Vec::new();
    for (file, before) in DECLARATIONS {
        let text = tree.text(Path::new(file)).unwrap_or_default();
        let declared = text.lines().find_map(|line| line.strip_prefix(before));
        if declared.map(|rest| rest.trim_end_matches(['"', ','])) != Some(version) {
            let before = before.trim_start();
            findings.push(format!(
                "{file}: `{before}` has to be followed by {version}, the workspace's version"
            ));
        }
    }
    findings
}

fn artefacts(tree: &Tree, version: &str) -> Vec<String> {
    let mut findings = Vec::new();
    for (path, text) in tree.texts() {
        let is_searched = FOLDERS.iter().any(|folder| path.starts_with(folder));
        if !is_searched || path == Path::new(UPGRADES_PAGE) {
            continue;
        }

        for (index, line) in text.lines().enumerate() {
            let after_names = ARTEFACTS.iter().flat_map(|name| line.split(name).skip(1));
            for found in after_names.filter_map(leading_version) {
                if Some(found) != leading_version(version) {
                    findings.push(format!(
                        "{}: line {}: {found} is not the workspace's version; write {version}",
                        path.display(),
                        index + 1
                    ));
                }
            }
        }
    }
    findings
}

/// The three numbers that `text` begins with. A port, as in `outrigger:3500`, is no version.
fn leading_version(text: &str) -> Option<&str> {
    let numbers =
        text.split(|character: char| !character.is_ascii_digit() && character != '.').next()?;
    let numbers = numbers.trim_end_matches('.');
    (numbers.split('.').count() == 3).then_some(numbers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stale_or_missing_declaration_is_found() {
        let lock = "  \"version\": \"0.6.0\",\n      \"version\": \"0.6.0\",\n      \"version\": \"4.2.1\",";
        let tree = Tree::of(&[
            ("deploy/helm/outrigger/Chart.yaml", "version: 0.6.0\nappVersion: 0.5.0"),
            ("clients/python/pyproject.toml", "version = \"0.6.0\""),
            ("clients/typescript/package-lock.json", lock),
        ]);
        let findings = declarations(&tree, "0.6.0");
        assert_eq!(findings.len(), 2, "{findings:?}");
        assert!(findings[0].contains("Chart.yaml: `appVersion: `"), "{findings:?}");
        assert!(findings[1].starts_with("clients/typescript/package.json"), "{findings:?}");
    }

    #[test]
    fn an_image_or_package_of_another_version_is_found() {
        let tree = Tree::of(&[
            (
                "clients/typescript/README.md",
                "outrigger-client-0.6.0.tgz outrigger-client-0.6.01.tgz",
            ),
            ("deploy/apps.yaml", "host: outrigger:3500\nimage: outrigger:0.5.0"),
            ("tests/released/apps.yaml", "image: outrigger:0.1.0"),
            (UPGRADES_PAGE, "outrigger:0.1.0"),
        ]);
        assert_eq!(
            artefacts(&tree, "0.6.0"),
            [
                "clients/typescript/README.md: line 1: 0.6.01 is not the workspace's version; write 0.6.0",
                "deploy/apps.yaml: line 2: 0.5.0 is not the workspace's version; write 0.6.0",
            ]
        );
    }
}
