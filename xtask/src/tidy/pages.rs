//! Checks of the Markdown pages: broken links, pages that the index lacks, and alerts that the runbook lacks.

use crate::{
    book::contents::{Contents, INDEX, MANUAL},
    markdown::{self, Target},
    tree::Tree,
};
use std::{collections::BTreeMap, path::Path};

const ALERT_RULES: &str = "deploy/prometheus/rules.yaml";
const RUNBOOK: &str = "docs/operate/runbook.md";

pub(super) fn check(tree: &Tree) -> Vec<String> {
    [broken_links(tree), unlisted_pages(tree), unexplained_alerts(tree)].concat()
}

fn broken_links(tree: &Tree) -> Vec<String> {
    let pages = || tree.texts().filter(|(path, _)| markdown::is_page(path));
    let anchors: BTreeMap<_, _> =
        pages().map(|(path, text)| (path, markdown::anchors(text))).collect();
    let has_heading = |path: &Path, fragment: &str| {
        anchors.get(&*tree.shown_for(path)).is_some_and(|anchors| anchors.contains(fragment))
    };
    let mut findings = Vec::new();
    for (page, text) in pages() {
        for link in markdown::links(page, text) {
            let Target { path, fragment } = link.target;
            let missing = if !tree.has(&path) {
                "file"
            } else if fragment.is_some_and(|fragment| !has_heading(&path, &fragment)) {
                "heading"
            } else {
                continue;
            };

            let line = text[..link.address.start].lines().count();
            let address = &text[link.address];
            findings.push(format!(
                "{}:{line}: the link {address} leads to no {missing}",
                page.display()
            ));
        }
    }
    findings
}

fn unlisted_pages(tree: &Tree) -> Vec<String> {
    let contents = Contents::of(tree);
    tree.below(Path::new(MANUAL))
        .filter(|path| markdown::is_page(path) && !contents.lists(path))
        .map(|path| {
            format!("{}: list it in {INDEX}, or in the README of its folder", path.display())
        })
        .collect()
}

fn unexplained_alerts(tree: &Tree) -> Vec<String> {
    let Some(rules) = tree.text(Path::new(ALERT_RULES)) else {
        return vec![format!("{ALERT_RULES} is missing")];
    };
    let runbook = tree.text(Path::new(RUNBOOK)).unwrap_or_default();
    rules
        .lines()
        .filter_map(|line| line.trim_start_matches([' ', '-']).strip_prefix("alert:"))
        .map(|alert| format!("## {}", alert.trim()))
        .filter(|heading| !runbook.lines().any(|line| line == heading))
        .map(|heading| format!("{RUNBOOK}: add `{heading}` for the alert in {ALERT_RULES}"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_needs_its_file_and_its_heading() {
        let tree = Tree::of(&[
            (
                "a.md",
                "# A\n[good](#a) [good](b) [good](b#title)\n[bad](c.md)\n[bad](b/README.md#a)",
            ),
            ("b/README.md", "# Title"),
        ]);
        let expected = [
            "a.md:3: the link c.md leads to no file",
            "a.md:4: the link b/README.md#a leads to no heading",
        ];
        assert_eq!(broken_links(&tree), expected);
    }

    #[test]
    fn a_link_from_an_ordinary_page_does_not_list_a_page() {
        let tree = Tree::of(&[
            (INDEX, "| A | [a](a.md) |"),
            ("docs/a.md", "[b](b.md)"),
            ("docs/b.md", ""),
        ]);
        let findings = unlisted_pages(&tree);
        assert!(matches!(&findings[..], [only] if only.starts_with("docs/b.md")), "{findings:?}");
    }

    #[test]
    fn each_alert_needs_its_own_heading() {
        let tree = Tree::of(&[
            (ALERT_RULES, "  - alert: Down\n  - alert: DownLong\n"),
            (RUNBOOK, "## DownLong\n"),
        ]);
        let findings = unexplained_alerts(&tree);
        assert!(matches!(&findings[..], [only] if only.contains("`## Down`")), "{findings:?}");
    }
}
