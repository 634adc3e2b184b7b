//! The run file (`dapr.yaml`): several apps started together.
//!
//! The fields that configure an app's runtime are stored as values of settings, by the setting's key, for the caller to
//! merge over its other sources. The `common` section supplies defaults for every app and is merged here. Paths are
//! resolved here too, because this format defines their base: paths in `common` and every `appDirPath` are relative to
//! the run file, an app's other paths to its `appDirPath`.

mod clash;
mod paths;
mod read;

use crate::{
    fields::Report,
    issue::{Issue, Origin},
    load::{read_file, read_from, trees},
    yaml::Position,
};
use paths::Paths;
use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

/// A run file with its `common` section already merged into every app.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunFile {
    /// Where the file is.
    pub origin: Origin,
    /// `apps`, in file order.
    pub apps: Vec<App>,
}

/// One app. Paths are absolute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct App {
    /// `appID`; the name of the app's folder unless set.
    pub app_id: String,
    /// `appDirPath`: where the command runs.
    pub app_dir: PathBuf,
    /// `command` and its arguments; empty starts no process.
    pub command: Vec<String>,
    /// `env`, merged over the common variables.
    pub env: BTreeMap<String, String>,
    /// Values of settings by their keys, such as `http.port`.
    pub settings: SettingValues,
    /// `appLogDestination`.
    pub app_log: LogDestination,
    /// Where the app's entry begins.
    pub origin: Origin,
}

/// Values of settings by their keys; more than one only for lists.
pub type SettingValues = BTreeMap<&'static str, Vec<String>>;

/// Where output goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogDestination {
    /// `file`.
    File,
    /// `console`.
    Console,
    /// `fileAndConsole`.
    FileAndConsole,
}

/// The name of a run file when only its folder is given.
const FILE_NAME: &str = "dapr.yaml";

/// The path that stands for standard input.
pub const STDIN: &str = "-";

/// The run file that `path` names: itself, or the one in that folder.
#[must_use]
pub fn named(path: &Path) -> PathBuf {
    if path.is_dir() { path.join(FILE_NAME) } else { path.to_owned() }
}

/// Reads a run file, the run file in a folder, or standard input ([`STDIN`]). Without a [`RunFile`] there is at least
/// one error among the issues. With one there may still be errors about single apps, and the caller should then start
/// none.
#[must_use]
pub fn load(path: &Path) -> (Option<RunFile>, Vec<Issue>) {
    let file = named(path);
    let source = if path == Path::new(STDIN) {
        read_from(&file, Ok(std::io::stdin()))
    } else {
        read_file(&file)
    };
    match source {
        Ok(source) => {
            let home = std::env::home_dir();
            parse(&file, &source, &Path::exists, home.as_deref())
        }
        Err(issue) => (None, vec![*issue]),
    }
}

/// As [`load`], for a file that is already in memory: `exists` checks paths, and `home` replaces `~`.
#[must_use]
pub fn parse(
    file: &Path,
    source: &[u8],
    exists: &dyn Fn(&Path) -> bool,
    home: Option<&Path>,
) -> (Option<RunFile>, Vec<Issue>) {
    let mut report = Report::new(file);
    let trees = trees(&mut report, source, None);
    for rest in trees.iter().skip(1) {
        if let Some(protection) = crate::skipped::protection_in_rest_of_run_file(&rest.root) {
            let message = format!(
                "all after the first `---` is skipped, and with it the protection {protection}"
            );
            let issue = Issue::error(
                crate::codes::PROTECTION_SKIPPED,
                report.origin(rest.root.position),
                message,
            );
            report.push(issue.remedy("Remove the `---`: a run file is one document."));
        }
    }

    let run_file = match trees.first() {
        Some(tree) => read::run_file(&mut report, &tree.root, &Paths::new(file, exists, home)),
        None => {
            if report.errors() == 0 {
                let message = "the run file is empty";
                report.error(crate::codes::NO_APPS, Position::default(), message);
            }
            None
        }
    };
    (run_file, report.into_issues())
}
