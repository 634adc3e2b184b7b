//! The input of mdBook: the manual, and a page for every file or folder that it links to.
//!
//! The site has to work without a host for the repository. So it shows the linked source files itself.

use super::contents::{Contents, Entry, INDEX, MANUAL};
use crate::{markdown, tree::Tree};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

/// A larger folder is listed without links. Otherwise one link would pull all crates into the site.
const LINKED_FILES_MAX: usize = 30;

/// How the site shows a path of the repository.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Markdown,
    Source,
    Folder,
    /// An image or a download, which is served as it is.
    Asset,
}

impl Kind {
    fn of(tree: &Tree, path: &Path) -> Self {
        let is_image = path.extension().is_some_and(|extension| extension == "svg");
        if !tree.is_file(path) {
            Self::Folder
        } else if markdown::is_page(path) {
            Self::Markdown
        } else if is_image || path.starts_with(MANUAL) || tree.text(path).is_none() {
            Self::Asset
        } else {
            Self::Source
        }
    }
}

/// The content of a file in the source folder of the book.
pub(super) enum Content {
    Text(String),
    CopyOf(PathBuf),
}

/// Everything that can be reached from the index, and `SUMMARY.md`, by the path in the book.
pub(super) fn prepare(tree: &Tree) -> BTreeMap<PathBuf, Content> {
    let mut files = BTreeMap::new();
    let mut reached = BTreeSet::new();
    let mut waiting = vec![PathBuf::from(INDEX)];
    while let Some(path) = waiting.pop() {
        if !reached.insert(path.clone()) {
            continue;
        }

        let place = place(tree, &path);
        let content = match Kind::of(tree, &path) {
            Kind::Asset => Content::CopyOf(path),
            Kind::Source => Content::Text(source_page(tree, &path)),
            Kind::Markdown => {
                let text = markdown_page(tree, &path);
                Content::Text(relink(tree, &path, &text, &place, &mut waiting))
            }
            Kind::Folder => {
                let text = format!("# `{}`\n\n{}", path.display(), listing(tree, &path));
                Content::Text(relink(tree, &path.join("README.md"), &text, &place, &mut waiting))
            }
        };
        files.insert(place, content);
    }
    files.insert("SUMMARY.md".into(), Content::Text(summary(tree, &reached)));
    files
}

/// Where `path` is in the book. `book.toml` keeps the folder `source` out of the search.
fn place(tree: &Tree, path: &Path) -> PathBuf {
    let place = match path.strip_prefix(MANUAL) {
        Ok(in_manual) => in_manual.to_owned(),
        Err(_) => Path::new("repository").join(path),
    };
    match Kind::of(tree, path) {
        Kind::Markdown if path.ends_with("README.md") => place.with_file_name("index.md"),
        Kind::Markdown | Kind::Asset => place,
        Kind::Source => format!("source/{}.md", path.display()).into(),
        Kind::Folder => Path::new("source").join(path).join("index.md"),
    }
}

/// The `text` of `page` with links that work from the place `from`. Adds their targets to `linked`.
fn relink(tree: &Tree, page: &Path, text: &str, from: &Path, linked: &mut Vec<PathBuf>) -> String {
    let to_root = "../".repeat(from.components().count() - 1);
    let mut relinked = text.to_owned();
    // From the end, so that the positions of earlier links stay valid.
    for link in markdown::links(page, text).into_iter().rev() {
        let target = tree.shown_for(&link.target.path);
        if !tree.has(&target) {
            // The check of the built site reports it.
            continue;
        }
        let fragment = link.target.fragment.map(|name| format!("#{name}")).unwrap_or_default();
        let address = format!("{to_root}{}{fragment}", place(tree, &target).display());
        relinked.replace_range(link.address, &address);
        linked.push(target);
    }
    relinked
}

/// The text of a page. The README of a small folder of code, such as an example, also lists the files.
fn markdown_page(tree: &Tree, path: &Path) -> String {
    let text = tree.text(path).unwrap_or_default();
    let folder = path.with_file_name("");
    if path.ends_with("README.md") && !path.starts_with(MANUAL) && is_small(tree, &folder) {
        return format!("{text}\n## Files\n\n{}", listing(tree, &folder));
    }
    text.to_owned()
}

fn source_page(tree: &Tree, path: &Path) -> String {
    let text = tree.text(path).unwrap_or_default().trim_end();
    let language = path.extension().unwrap_or_default().to_string_lossy();
    let mut fence = "```".to_owned();
    while text.contains(&fence) {
        fence.push('`');
    }
    format!("# `{}`\n\n{fence}{language}\n{text}\n{fence}\n", path.display())
}

fn is_small(tree: &Tree, folder: &Path) -> bool {
    tree.below(folder).count() <= LINKED_FILES_MAX
}

fn listing(tree: &Tree, folder: &Path) -> String {
    let has_links = folder.starts_with(MANUAL) || is_small(tree, folder);
    let item = |file: &Path| {
        let name = file.display();
        if has_links { format!("- [`{name}`](<{name}>)\n") } else { format!("- `{name}`\n") }
    };
    tree.below(folder).filter_map(|path| path.strip_prefix(folder).ok()).map(item).collect()
}

fn summary(tree: &Tree, reached: &BTreeSet<PathBuf>) -> String {
    let item = |depth: usize, title: &str, path: &Path| {
        format!("{}- [{title}](<{}>)\n", "  ".repeat(depth), place(tree, path).display())
    };
    let contents = Contents::of(tree);
    let mut summary = "# Summary\n\n".to_owned();
    for entry in &contents.entries {
        summary.push_str(&match entry {
            Entry::Part(title) => format!("\n# {title}\n\n"),
            Entry::Group(title) => format!("- [{title}]()\n"),
            Entry::Page { path, depth } => {
                let title =
                    markdown::headings(tree.text(path).unwrap_or_default()).into_iter().next();
                item(*depth, &title.unwrap_or_else(|| path.display().to_string()), path)
            }
        });
    }

    // mdBook renders only what the summary lists. The sidebar folds entries of this depth away.
    summary.push_str("- [Repository]()\n  - [Linked files]()\n");
    for path in reached {
        if !contents.lists(path) && Kind::of(tree, path) != Kind::Asset {
            summary.push_str(&item(2, &format!("`{}`", path.display()), path));
        }
    }
    summary
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_that_leave_the_manual_get_pages() {
        let files = prepare(&Tree::of(&[
            (INDEX, "| Group | [a](concepts/a.md) |"),
            ("docs/concepts/a.md", "# A\n[b](../../examples/b#run) [api](../api.json)"),
            ("docs/api.json", "{}"),
            ("examples/b/README.md", "# Run\n"),
            ("examples/b/app.py", "```"),
            ("unlinked.rs", ""),
        ]));

        let text = |path: &str| match &files[Path::new(path)] {
            Content::Text(text) => text.as_str(),
            Content::CopyOf(_) => "a copy",
        };
        assert_eq!(
            text("concepts/a.md"),
            "# A\n[b](../repository/examples/b/index.md#run) [api](../api.json)"
        );
        assert_eq!(text("api.json"), "a copy");
        assert!(text("source/examples/b/app.py.md").ends_with("````py\n```\n````\n"));
        assert!(text("SUMMARY.md").contains("- [Group]()\n  - [A](<concepts/a.md>)\n"));
        assert!(text("SUMMARY.md").contains("source/examples/b/app.py.md"));
        assert!(!text("SUMMARY.md").contains("unlinked"));
    }
}
