//! Refuses new circles between sibling modules, and `cargo xtask circles`, which shows the present ones.
//!
//! A module depends on its sibling if code in it, or below it, names an item that is defined in the sibling or below it.
//!
//! - Imports, re-exports and plain type aliases are followed to the definition. A re-export alone is no dependency.
//! - A method belongs to the module with its `impl` block, so the files over which one type is spread can form a circle.
//!   A call is seen if it is written `Type::method`, or is made on `self` or on a parameter. Other calls would need type inference.
//! - Code under `#[cfg(test)]` does not count, nor does a dependency between a module and its own ancestor.
//!
//! [`LIST`] has the circles that are tolerated, and only shrinks.

mod graph;
mod names;
mod outline;
#[cfg(test)]
mod tests;

use crate::{shell, tree::Tree};
use anyhow::{Result, bail, ensure};
use graph::{Circle, Edge};
use std::{collections::BTreeSet, fs, path::Path};

const LIST: &str = "xtask/circles.txt";
const LIST_HEAD: &str = "\
# Sibling modules that still depend on each other, as `parent: members`. See the rules in ARCHITECTURE.md.
# Never add a line or a member. `cargo xtask circles --shrink` removes those that have gone.
";

/// The folders whose crates are checked. The others have tests and examples.
const CHECKED: [&str; 3] = ["crates", "xtask", "benches"];
/// How many causes of each edge are shown, unless all are asked for.
const CAUSES_SHOWN: usize = 3;

/// A line of the list.
struct Listed<'a> {
    parent: &'a str,
    members: BTreeSet<&'a str>,
}

impl Listed<'_> {
    /// How many members of `circle` it has.
    fn overlap(&self, circle: &Circle) -> usize {
        if self.parent != circle.parent {
            return 0;
        }
        circle.members.iter().filter(|member| self.members.contains(member.as_str())).count()
    }

    fn covers(&self, circle: &Circle) -> bool {
        self.overlap(circle) == circle.members.len()
    }

    /// What stays of the line: its members that are still in a circle together, as one line for each circle.
    fn shrunk(&self, circles: &[Circle]) -> Vec<String> {
        let remaining = circles.iter().filter(|circle| self.overlap(circle) > 1);
        let line_of = |circle: &Circle| {
            let members = self.members.iter().filter(|member| circle.members.contains(**member));
            line(self.parent, members.copied())
        };
        remaining.map(line_of).collect()
    }
}

/// The rule of tidy.
pub(super) fn check(tree: &Tree) -> Vec<String> {
    let circles = find(tree, &[]);
    let list = read_list(tree);
    let mut findings = Vec::new();
    for circle in circles.iter().filter(|circle| !list.iter().any(|listed| listed.covers(circle))) {
        // If a listed circle has grown, its own edges are not what the author has to look at.
        let is_old = |edge: &Edge| {
            let mut same_parent = list.iter().filter(|listed| listed.parent == circle.parent);
            same_parent.any(|listed| {
                listed.members.contains(&*edge.from) && listed.members.contains(&*edge.to)
            })
        };
        let closing = circle.edges.iter().filter(|edge| !is_old(edge));
        findings.push(format!(
            "a new circle of modules; move what they share into a module below them: {}",
            describe(circle, closing, CAUSES_SHOWN)
        ));
    }
    for listed in &list {
        let written = line(listed.parent, listed.members.iter().copied());
        if listed.shrunk(&circles) != [written.as_str()] {
            findings.push(format!(
                "{LIST}: `{written}` has shrunk or gone; run `cargo xtask circles --shrink`"
            ));
        }
    }
    findings
}

/// `cargo xtask circles`.
pub(crate) fn run(arguments: &[String]) -> Result<()> {
    let tree = Tree::of_repository()?;
    let mut crates = Vec::new();
    let mut causes_shown = CAUSES_SHOWN;
    for argument in arguments {
        match argument.as_str() {
            "--shrink" => {
                ensure!(arguments.len() == 1, "--shrink takes no other arguments");
                fs::write(LIST, shrunk_list(&tree))?;
                shell::say(&format!("    wrote {LIST}"));
                return Ok(());
            }
            "--all" => causes_shown = usize::MAX,
            name if roots(&tree).any(|(known, _)| known == name) => crates.push(name),
            other => bail!("'{other}' is neither an option nor the folder of a crate"),
        }
    }
    let circles = find(&tree, &crates);
    for circle in &circles {
        let edges = if crates.is_empty() { &[] } else { &circle.edges[..] };
        shell::say(&describe(circle, edges.iter(), causes_shown));
    }
    let members: usize = circles.iter().map(|circle| circle.members.len()).sum();
    shell::say(&format!("{} circles of {members} modules", circles.len()));
    Ok(())
}

/// The name of each crate's folder, and the file that is its root.
fn roots(tree: &Tree) -> impl Iterator<Item = (&str, &Path)> {
    let is_root = |path: &&Path| path.ends_with("src/lib.rs") || path.ends_with("src/main.rs");
    let files = CHECKED.iter().flat_map(|folder| tree.below(Path::new(folder)));
    files.filter(is_root).filter_map(|root| Some((root.iter().nth_back(2)?.to_str()?, root)))
}

/// The circles of `crates`, or of all crates if none is named.
fn find(tree: &Tree, crates: &[&str]) -> Vec<Circle> {
    let mut circles = Vec::new();
    for (name, root) in roots(tree).filter(|(name, _)| crates.is_empty() || crates.contains(name)) {
        circles.extend(graph::circles(&outline::read(tree, name, root)));
    }
    circles.sort_by(|a, b| (&a.parent, &a.members).cmp(&(&b.parent, &b.members)));
    circles
}

fn read_list(tree: &Tree) -> Vec<Listed<'_>> {
    let lines = tree.text(Path::new(LIST)).unwrap_or_default().lines();
    let entries =
        lines.filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once(": "));
    entries
        .map(|(parent, members)| Listed { parent, members: members.split_whitespace().collect() })
        .collect()
}

/// The text of the list without the circles and members that have gone.
fn shrunk_list(tree: &Tree) -> String {
    let circles = find(tree, &[]);
    let lines: BTreeSet<_> =
        read_list(tree).iter().flat_map(|listed| listed.shrunk(&circles)).collect();
    lines.iter().fold(LIST_HEAD.to_owned(), |text, line| text + line + "\n")
}

fn line<'a>(parent: &str, members: impl Iterator<Item = &'a str>) -> String {
    format!("{parent}: {}", Vec::from_iter(members).join(" "))
}

fn describe<'a>(circle: &Circle, edges: impl Iterator<Item = &'a Edge>, shown: usize) -> String {
    let mut lines = vec![line(&circle.parent, circle.members.iter().map(String::as_str))];
    for edge in edges {
        lines.push(format!("        {} -> {} ({})", edge.from, edge.to, edge.causes.len()));
        lines.extend(edge.causes.iter().take(shown).map(|cause| format!("            {cause}")));
    }
    lines.join("\n")
}
