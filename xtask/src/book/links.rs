//! Checks the links of the built site, whose paths and heading ids need not be those of the repository.

use crate::{markdown::Target, tree::Tree};
use std::collections::{BTreeMap, BTreeSet};

pub(super) fn broken(site: &Tree) -> Vec<String> {
    let pages = || {
        site.texts()
            .filter(|(path, _)| path.extension().is_some_and(|extension| extension == "html"))
    };
    let ids: BTreeMap<_, BTreeSet<_>> =
        pages().map(|(path, html)| (path, attributes(html, "id").collect())).collect();
    let mut findings = Vec::new();
    for (page, html) in pages() {
        for address in attributes(html, "href").chain(attributes(html, "src")) {
            let Some(Target { path, fragment }) = Target::of(page, address) else { continue };
            let exists = match fragment {
                Some(fragment) => ids.get(&*path).is_some_and(|ids| ids.contains(&*fragment)),
                None => site.is_file(&path),
            };
            if !exists {
                findings.push(format!("{}: the link {address} leads nowhere", page.display()));
            }
        }
    }
    findings
}

/// The values of an attribute in all tags but `base`. mdBook quotes every value, and escapes `<` in text.
fn attributes<'a>(html: &'a str, name: &str) -> impl Iterator<Item = &'a str> {
    let opening = format!(" {name}=\"");
    let tags = html.split('<').filter_map(|rest| Some(rest.split_once('>')?.0));
    tags.filter(|tag| !tag.starts_with("base "))
        .filter_map(move |tag| tag.split_once(&opening)?.1.split('"').next())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_missing_files_and_ids() {
        let page = r#"<a href="../b.html#x"> href="text" <a href="https://c"><a href="../b.html#y"><img src="d.png">"#;
        let site = Tree::of(&[("a/a.html", page), ("b.html", r#"<h1 id="x">"#)]);
        let expected = [
            "a/a.html: the link ../b.html#y leads nowhere",
            "a/a.html: the link d.png leads nowhere",
        ];
        assert_eq!(broken(&site), expected);
    }
}
