//! `cargo xtask tidy`: checks of the project's rules that need no compiler and take seconds.
//!
//! Each rule is a function that returns findings; a finding names the file, the line if known, and the remedy. All
//! rules run before the task fails, so one run shows every finding.

mod bindings;
mod circles;
mod layers;
mod modules;
mod obscure;
mod pages;
mod roles;
mod text;
mod tokens;
mod versions;

use crate::{shell, tree::Tree};
use anyhow::{Result, bail};
use std::path::{Path, PathBuf};

/// A file of the tree as tidy sees it.
struct Source {
    path: PathBuf,
    text: String,
}

impl Source {
    fn is_rust(&self) -> bool {
        self.path.extension().is_some_and(|extension| extension == "rs")
    }

    fn shown(&self) -> String {
        self.path.display().to_string()
    }
}

pub(crate) fn run() -> Result<()> {
    let tree = Tree::of_repository()?;
    let paths: Vec<PathBuf> = tree.paths().map(Path::to_owned).collect();
    let mut findings = text::blobs(&paths);
    let sources: Vec<Source> = tree
        .texts()
        .map(|(path, text)| Source { path: path.to_owned(), text: text.to_owned() })
        .collect();
    findings.extend(layers::check(&sources)?);
    findings.extend(modules::forgotten(&sources));
    findings.extend(circles::check(&tree));
    findings.extend(roles::unlisted(&tree));
    findings.extend(pages::check(&tree));
    findings.extend(versions::check(&tree));
    for source in &sources {
        findings.extend(text::check(source));
        findings.extend(bindings::check(source));
        findings.extend(obscure::check(source));
    }

    for line in text::size_report(&sources) {
        shell::say(&line);
    }
    if findings.is_empty() {
        shell::say(&format!("    tidy: {} files, nothing to complain about", sources.len()));
        return Ok(());
    }
    for finding in &findings {
        shell::say(&format!("    tidy: {finding}"));
    }
    bail!("{} findings", findings.len())
}
