//! Finds roles that a block implements but does not list: they compile, and are never called.

use crate::tree::Tree;
use std::path::Path;

/// Where the struct `Roles` is, with a field for each role.
const ROLES: &str = "crates/server/src/host/block/roles/mod.rs";

pub(super) fn unlisted(tree: &Tree) -> Vec<String> {
    let declared = tree.text(Path::new(ROLES)).unwrap_or_default();
    let roles = Vec::from_iter(declared.lines().filter_map(field_and_trait));
    let mut findings = Vec::new();
    for file in tree.below(Path::new("crates/blocks")).filter(|path| path.ends_with("src/block.rs"))
    {
        let description = tree.text(file).unwrap_or_default();
        let sources = tree.below(file.parent().unwrap_or(file)).filter_map(|path| tree.text(path));
        let lines = sources.flat_map(str::lines);
        for line in lines.filter(|line| line.starts_with("impl") && line.contains("Block {")) {
            for (field, name) in &roles {
                let listing = format!("{field}: Some(&Self)");
                if line.contains(&format!("{name} for ")) && !description.contains(&listing) {
                    let file = file.display();
                    findings.push(format!(
                        "{file}: `{name}` is never called; add `{listing}` to `roles`"
                    ));
                }
            }
        }
    }
    findings
}

/// The two names in a line such as `pub storage: Option<&'static dyn Storage>,`.
fn field_and_trait(line: &str) -> Option<(&str, &str)> {
    let field = line.trim().strip_prefix("pub ")?.strip_suffix(">,")?;
    field.split_once(": Option<&'static dyn ")
}

#[cfg(test)]
mod tests {
    use super::{ROLES, unlisted};
    use crate::tree::Tree;

    #[test]
    fn finds_the_role_that_is_implemented_but_not_listed() {
        let tree = Tree::of(&[
            (ROLES, include_str!("../../../crates/server/src/host/block/roles/mod.rs")),
            ("crates/blocks/a/src/block.rs", "storage: Some(&Self)\nimpl Storage for ABlock {"),
            ("crates/blocks/a/src/restored.rs", "impl Recovery for ABlock {"),
        ]);
        let findings = unlisted(&tree);
        assert_eq!(findings.len(), 1, "{findings:?}");
        assert!(findings[0].contains("recovery: Some(&Self)"));
    }
}
