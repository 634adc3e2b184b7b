//! The links and headings of a Markdown page.

use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};
use std::{
    collections::BTreeSet,
    ops::Range,
    path::{Component, Path, PathBuf},
};

/// What a link inside the tree points to.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Target {
    /// The file or folder, from the root of the tree.
    pub(crate) path: PathBuf,
    pub(crate) fragment: Option<String>,
}

impl Target {
    /// The target of `address` on `page`, or `None` for a URL with a scheme.
    pub(crate) fn of(page: &Path, address: &str) -> Option<Self> {
        let (file, fragment) = match address.split_once('#') {
            Some((file, fragment)) => (file, Some(fragment.to_owned())),
            None => (address, None),
        };
        if file.contains(':') {
            return None;
        }
        let path =
            if file.is_empty() { page.to_owned() } else { normal(&page.with_file_name(file)) };
        Some(Self { path, fragment })
    }
}

/// A link or an image whose target is inside the tree.
pub(crate) struct Link {
    pub(crate) target: Target,
    /// Where the address stands in the text of the page.
    pub(crate) address: Range<usize>,
}

pub(crate) fn is_page(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "md")
}

fn parser(text: &str) -> Parser<'_> {
    Parser::new_ext(text, Options::ENABLE_TABLES)
}

/// The links in the `text` of `page`, in the order of their addresses.
pub(crate) fn links(page: &Path, text: &str) -> Vec<Link> {
    let mut links = Vec::new();
    let mut events = parser(text).into_offset_iter();
    while let Some((event, span)) = events.next() {
        let Event::Start(Tag::Link { dest_url, id, .. } | Tag::Image { dest_url, id, .. }) = event
        else {
            continue;
        };
        let Some(target) = Target::of(page, &dest_url) else { continue };

        // The address of `[text][id]` stands in the definition of the id.
        let span = events
            .reference_definitions()
            .get(&id)
            .map_or(span, |definition| definition.span.clone());
        if let Some(offset) = text[span.clone()].rfind(&*dest_url) {
            let start = span.start + offset;
            links.push(Link { target, address: start..start + dest_url.len() });
        }
    }

    links.sort_by_key(|link| link.address.start);
    links.dedup_by_key(|link| link.address.start);
    links
}

/// The headings of a page, without markup.
pub(crate) fn headings(text: &str) -> Vec<String> {
    let mut headings = Vec::new();
    let mut words = String::new();
    for event in parser(text) {
        match event {
            Event::Start(Tag::Heading { .. }) => words.clear(),
            Event::Text(part) | Event::Code(part) => words.push_str(&part),
            Event::End(TagEnd::Heading(_)) => headings.push(words.clone()),
            _ => {}
        }
    }
    headings
}

/// The fragments that lead to the headings of a page, by the rules of GitHub.
pub(crate) fn anchors(text: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    for heading in headings(text) {
        let mut name = heading.to_lowercase().replace(' ', "-");
        name.retain(|character| character.is_alphanumeric() || "-_".contains(character));
        let mut anchor = name.clone();
        let mut duplicates = 0;
        while !anchors.insert(anchor) {
            duplicates += 1;
            anchor = format!("{name}-{duplicates}");
        }
    }
    anchors
}

/// The path without `.` and `..`. A `..` that leaves the tree stays, so that the path matches no file of the tree.
fn normal(path: &Path) -> PathBuf {
    let mut normal = PathBuf::new();
    for part in path.components() {
        match part {
            Component::ParentDir if normal.file_name().is_some() => {
                normal.pop();
            }
            Component::CurDir => {}
            other => normal.push(other),
        }
    }
    normal
}

#[cfg(test)]
mod tests {
    use super::{anchors, links};
    use std::path::Path;

    #[test]
    fn finds_links_inside_the_tree() {
        let text = "[a](b.md#c) [d](https://e.f) [g](#h) `[i](j)` ![../m](../m) [n][o] [o]\n\n[o]: ../../p\n";
        let links = links(Path::new("docs/a.md"), text);
        let addresses: Vec<_> = links.iter().map(|link| &text[link.address.clone()]).collect();
        assert_eq!(addresses, ["b.md#c", "#h", "../m", "../../p"]);
        let paths: Vec<_> = links.iter().map(|link| link.target.path.to_str().unwrap()).collect();
        assert_eq!(paths, ["docs/b.md", "docs/a.md", "m", "../p"]);
    }

    #[test]
    fn anchors_drop_punctuation_and_number_duplicates() {
        let text = "# An app's `max_size`\n## Limits\n```sh\n# comment\n```\n## Limits\n";
        assert_eq!(Vec::from_iter(anchors(text)), ["an-apps-max_size", "limits", "limits-1"]);
    }
}
