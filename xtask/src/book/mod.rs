//! `cargo xtask book`: builds the manual as a site with search, in `target/book/site`, and checks its links.
//!
//! The pages are written to be read in the repository. What mdBook needs beyond them is derived here, and never committed.

pub(crate) mod contents;
mod links;
mod pages;

use crate::{shell, tools, tree::Tree};
use anyhow::{Context, Result, ensure};
use pages::Content;
use std::{fs, path::Path};

/// The settings of mdBook, the style sheet, and the lock file of the library that draws diagrams.
const SETTINGS: &str = "xtask/book";

pub(crate) fn run() -> Result<()> {
    let home = shell::target()?.join("book");
    write_input(&home)?;
    build(&home)?;
    let site = home.join("site");
    let broken = links::broken(&Tree::of_folder(&site)?);
    ensure!(broken.is_empty(), "the site has broken links:\n{}", broken.join("\n"));
    shell::say(&format!("    wrote {}", site.join("index.html").display()));
    Ok(())
}

fn write_input(home: &Path) -> Result<()> {
    if home.exists() {
        fs::remove_dir_all(home)?;
    }

    let mut files = pages::prepare(&Tree::of_repository()?);
    files.insert("mermaid.js".into(), Content::CopyOf(tools::mermaid(SETTINGS)?));
    for (place, content) in files {
        let path = home.join("src").join(place);
        fs::create_dir_all(path.with_file_name(""))?;
        let written = match content {
            Content::Text(text) => fs::write(&path, text),
            Content::CopyOf(original) => fs::copy(original, &path).map(drop),
        };
        written.with_context(|| format!("cannot write {}", path.display()))?;
    }

    for file in ["book.toml", "site.css", "diagrams.js"] {
        fs::copy(Path::new(SETTINGS).join(file), home.join(file))?;
    }
    Ok(())
}

/// Runs mdBook. A warning fails too: it reports text such as `<NAME>`, which a browser would hide as a tag.
fn build(home: &Path) -> Result<()> {
    let mut mdbook = shell::command(&tools::mdbook()?, &["build"]);
    let output =
        mdbook.arg(home).env("MDBOOK_LOG", "warn").output().context("cannot run mdBook")?;
    let complaints = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success() && complaints.is_empty(), "mdBook reports:\n{complaints}");
    Ok(())
}
