//! `outrigger new`: writes a small project. Its files come from `clients/`, through `build.rs`.

use clap::ValueEnum;
use outrigger_command::{
    Outcome,
    failure::{Exit, Failure},
    output,
};
use std::{
    fs,
    path::{Path, PathBuf},
    process::ExitCode,
};

static FILES: &[File] = include!(concat!(env!("OUT_DIR"), "/projects.rs"));
/// Stands for the project's name in a template.
const PLACEHOLDER: &str = "my-app";
/// The longest name that Kubernetes takes for a service.
const NAME_BYTES_MAX: usize = 63;

struct File {
    language: &'static str,
    path: &'static str,
    text: &'static str,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Language {
    /// With FastAPI and pytest.
    #[value(alias = "py")]
    Python,
    /// With Express.
    #[value(alias = "ts", alias = "node")]
    Typescript,
    /// With net/http.
    #[value(alias = "golang")]
    Go,
}

/// Write a small working project with tests.
///
/// The project has its own copy of the client library, in third_party/outrigger.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct NewArgs {
    /// The folder of the project. The app is named after it.
    folder: PathBuf,
    /// The language of the project.
    #[arg(short, long, alias = "lang", ignore_case = true, default_value = "python")]
    language: Language,
}

pub(super) fn run(NewArgs { folder, language }: &NewArgs) -> Outcome {
    let language = language.to_possible_value().expect("no language is hidden");
    let files = FILES.iter().filter(|file| file.language == language.get_name());
    let files = Vec::from_iter(files.map(|file| (folder.join(place(file.path)), file.text)));
    if let Some((path, _)) = files.iter().find(|(path, _)| path.symlink_metadata().is_ok()) {
        let what = format!("{} exists already, so nothing was written", path.display());
        return Err(
            Failure::new("OUTR-0001", Exit::Conflict, what).help("name a new or empty folder")
        );
    }

    let name = app_name(&folder.canonicalize().unwrap_or_else(|_| folder.clone()));
    for (path, text) in files {
        let written = path
            .parent()
            .map_or(Ok(()), fs::create_dir_all)
            .and_then(|()| fs::write(&path, text.replace(PLACEHOLDER, &name)));
        written.map_err(|error| {
            Failure::new("OUTR-0030", Exit::Failed, "the project cannot be written")
                .at(path.display())
                .why(error)
        })?;
    }

    output::note(&format!(
        "Wrote the app {name}. {} says how to test and run it.",
        folder.join("README.md").display()
    ));
    Ok(ExitCode::SUCCESS)
}

/// Templates have other names where Git or a compiler would take them for files of this repository.
fn place(path: &str) -> &str {
    if path == "gitignore" { ".gitignore" } else { path.trim_end_matches(".template") }
}

/// A name that is valid as an app id, as a package in all three languages, and without quotes in YAML.
fn app_name(folder: &Path) -> String {
    const RESERVED: [&str; 12] = [
        "true",
        "false",
        "null",
        "yes",
        "no",
        "on",
        "off",
        "test",
        "main",
        "go",
        "outrigger",
        "outrigger-client",
    ];

    let folder_name = folder.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
    let words = Vec::from_iter(
        folder_name
            .split(|character: char| !character.is_ascii_alphanumeric())
            .filter(|word| !word.is_empty()),
    );
    let mut name = words.join("-");
    if !name.starts_with(char::is_alphabetic) || RESERVED.contains(&name.as_str()) {
        name.insert_str(0, "app-");
    }
    name.truncate(NAME_BYTES_MAX);
    name.trim_end_matches('-').to_owned()
}

#[cfg(test)]
#[test]
fn any_folder_gives_a_usable_name() {
    for (folder, name) in [
        ("a/shop/", "shop"),
        ("My \"Shop\": 2", "my-shop-2"),
        ("2048", "app-2048"),
        ("\u{5e97}", "app"),
        ("null", "app-null"),
    ] {
        assert_eq!(app_name(Path::new(folder)), name);
    }
}
