//! The table of contents, read from the index of the manual, so that the list of pages exists once.
//!
//! In the index, a `##` heading starts a part. The first cell of a table row starts a group, and the links of the row are its
//! pages. A listed README adds the pages that it links to in its own folder.

use crate::{markdown, tree::Tree};
use std::path::{Path, PathBuf};

pub(crate) const MANUAL: &str = "docs";
pub(crate) const INDEX: &str = "docs/README.md";

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Entry {
    Part(String),
    Group(String),
    Page { path: PathBuf, depth: usize },
}

pub(crate) struct Contents {
    pub(super) entries: Vec<Entry>,
}

impl Contents {
    pub(crate) fn of(tree: &Tree) -> Self {
        let index = Path::new(INDEX);
        let mut contents = Self { entries: vec![Entry::Page { path: index.to_owned(), depth: 0 }] };
        for line in tree.text(index).unwrap_or_default().lines() {
            if let Some(part) = line.strip_prefix("## ") {
                contents.entries.push(Entry::Part(part.to_owned()));
            } else if let Some(row) = line.strip_prefix('|') {
                contents.add_row(tree, row);
            }
        }
        contents
    }

    pub(crate) fn lists(&self, page: &Path) -> bool {
        self.entries.iter().any(|entry| matches!(entry, Entry::Page { path, .. } if path == page))
    }

    fn add_row(&mut self, tree: &Tree, row: &str) {
        let links = markdown::links(Path::new(INDEX), row);
        let group = row.split('|').next().unwrap_or_default().trim();
        if !links.is_empty() && !group.is_empty() {
            self.entries.push(Entry::Group(group.to_owned()));
        }
        for link in links {
            self.add_page(tree, &link.target.path, 1);
        }
    }

    fn add_page(&mut self, tree: &Tree, target: &Path, depth: usize) {
        let path = tree.shown_for(target);
        let Some(text) = tree.text(&path) else { return };
        if !markdown::is_page(&path) || self.lists(&path) {
            return;
        }
        self.entries.push(Entry::Page { path: path.clone(), depth });

        // The README at the root is no index: its folder holds everything.
        let folder = path.with_file_name("");
        if !path.ends_with("README.md") || folder.as_os_str().is_empty() {
            return;
        }
        for link in markdown::links(&path, text) {
            if link.target.path.starts_with(&folder) {
                self.add_page(tree, &link.target.path, depth + 1);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_give_groups_and_a_readme_gives_its_folder() {
        let index = "See [a](a.md).\n## Part\n| Topic | Page |\n|---|---|\n| Group | [b](b) |\n| | [a](a.md), [a](a.md#x) |";
        let tree = Tree::of(&[
            (INDEX, index),
            ("docs/a.md", ""),
            ("docs/b/README.md", "[a](../a.md) [c](c.md)"),
            ("docs/b/c.md", ""),
        ]);

        let page = |path: &str, depth| Entry::Page { path: path.into(), depth };
        let expected = [
            page(INDEX, 0),
            Entry::Part("Part".into()),
            Entry::Group("Group".into()),
            page("docs/b/README.md", 1),
            page("docs/b/c.md", 2),
            page("docs/a.md", 1),
        ];
        assert_eq!(Contents::of(&tree).entries, expected);
    }
}
