//! Lists the files that `outrigger new` writes, so that they are compiled in.
//!
//! A project is the folder `clients/LANGUAGE/template`, and a copy of the paths that `clients/LANGUAGE/vendored.txt` names.

use std::{
    env,
    error::Error,
    fs, io,
    path::{Path, PathBuf},
};

const LANGUAGES: [&str; 3] = ["python", "typescript", "go"];
const CLIENT_FOLDER: &str = "third_party/outrigger";
/// What tools leave behind in a checkout, besides hidden files.
const LEFT_OUT: [&str; 3] = ["__pycache__", "node_modules", "dist"];

fn main() -> Result<(), Box<dyn Error>> {
    let clients = Path::new(&env::var("CARGO_MANIFEST_DIR")?).join("../../clients");
    let mut rows = String::new();
    for language in LANGUAGES {
        let folder = clients.join(language);
        let list = folder.join("vendored.txt");
        println!("cargo::rerun-if-changed={}", list.display());

        let mut files = Vec::new();
        collect(&folder.join("template"), Path::new(""), &mut files)?;
        for path in fs::read_to_string(list)?.lines().filter(|line| !line.is_empty()) {
            collect(&folder.join(path), &Path::new(CLIENT_FOLDER).join(path), &mut files)?;
        }
        files.sort();
        for (place, source) in files {
            rows += &format!(
                "File {{ language: {language:?}, path: {place:?}, text: include_str!({source:?}) }},\n"
            );
        }
    }
    Ok(fs::write(Path::new(&env::var("OUT_DIR")?).join("projects.rs"), format!("&[{rows}]"))?)
}

/// Adds the files at or below `source`, each with its place in a project.
fn collect(source: &Path, place: &Path, files: &mut Vec<(PathBuf, PathBuf)>) -> io::Result<()> {
    if !source.is_dir() {
        // Not the folders: they change whenever Python writes its cache. A new file matters only once another names it.
        println!("cargo::rerun-if-changed={}", source.display());
        files.push((place.to_owned(), source.to_owned()));
        return Ok(());
    }

    for entry in fs::read_dir(source)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        let is_generated = name.starts_with('.')
            || name.ends_with(".egg-info")
            || LEFT_OUT.contains(&name.as_str());
        // Go keeps a package's tests beside its code.
        let is_test_of_client = place.starts_with(CLIENT_FOLDER) && name.ends_with("_test.go");
        if !is_generated && !is_test_of_client {
            collect(&source.join(&name), &place.join(&name), files)?;
        }
    }
    Ok(())
}
