//! Refuses circles between sibling modules.
//!
//! A module depends on its sibling if code in it, or below it, names an item that is defined in the sibling or below it.
//!
//! - Imports, re-exports and plain type aliases are followed to the definition. A re-export alone is no dependency.
//! - A method belongs to the module with its `impl` block, so the files over which one type is spread can form a circle.
//!   A call is seen if it is written `Type::method`, or is made on `self` or on a parameter. Other calls would need type inference.
//! - Code under `#[cfg(test)]` does not count, nor does a dependency between a module and its own ancestor.

mod graph;
mod names;
mod outline;
#[cfg(test)]
mod tests;

use crate::tree::Tree;
use graph::Circle;
use std::path::Path;

/// The folders whose crates are checked. The others have tests and examples.
const CHECKED: [&str; 3] = ["crates", "xtask", "benches"];
/// How many causes of each edge are shown.
const CAUSES_SHOWN: usize = 3;

/// The rule of tidy.
pub(super) fn check(tree: &Tree) -> Vec<String> {
    find(tree).iter().map(finding).collect()
}

/// The name of each crate's folder, and the file that is its root.
fn roots(tree: &Tree) -> impl Iterator<Item = (&str, &Path)> {
    let is_root = |path: &&Path| path.ends_with("src/lib.rs") || path.ends_with("src/main.rs");
    let files = CHECKED.iter().flat_map(|folder| tree.below(Path::new(folder)));
    files.filter(is_root).filter_map(|root| Some((root.iter().nth_back(2)?.to_str()?, root)))
}

fn find(tree: &Tree) -> Vec<Circle> {
    let mut circles = Vec::new();
    for (name, root) in roots(tree) {
        circles.extend(graph::circles(&outline::read(tree, name, root)));
    }
    circles.sort_by(|a, b| (&a.parent, &a.members).cmp(&(&b.parent, &b.members)));
    circles
}

/// The circle as `parent: members`.
fn title(circle: &Circle) -> String {
    let members = Vec::from_iter(circle.members.iter().map(String::as_str));
    format!("{}: {}", circle.parent, members.join(" "))
}

/// Names the circle, and the imports that form it.
fn finding(circle: &Circle) -> String {
    let advice = "move what they share into a module below them";
    let mut lines = vec![format!("a circle of modules; {advice}: {}", title(circle))];
    for edge in &circle.edges {
        lines.push(format!("        {} -> {} ({})", edge.from, edge.to, edge.causes.len()));
        let causes = edge.causes.iter().take(CAUSES_SHOWN);
        lines.extend(causes.map(|cause| format!("            {cause}")));
    }
    lines.join("\n")
}
