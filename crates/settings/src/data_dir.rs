//! Chooses the data folder: the one named, else one per user, so that runtimes started in any two terminals share it.

use crate::Environment;
use outrigger_command::failure::{Exit, Failure};
use std::path::{Path, PathBuf};

/// The data folder: `configured`, else `$XDG_DATA_HOME/outrigger`, else `~/.local/share/outrigger`.
///
/// # Errors
/// When no folder is given and neither variable is set.
pub fn choose(configured: Option<&str>, environment: &Environment) -> Result<PathBuf, Failure> {
    if let Some(configured) = configured {
        return Ok(expand(configured, environment));
    }
    let home = || environment.get("HOME").map(|home| Path::new(home).join(".local/share"));
    let base = environment.get("XDG_DATA_HOME").map(PathBuf::from).or_else(home);
    base.map(|base| base.join("outrigger")).ok_or_else(|| {
        Failure::new("OUTR-0011", Exit::Usage, "there is no folder to keep data in")
            .why("neither XDG_DATA_HOME nor HOME is set")
            .help(
                "name one with --data-dir or OUTRIGGER_DATA_DIR, or keep nothing with --ephemeral",
            )
    })
}

/// Expands a leading `~`, which no shell does for paths in files.
fn expand(path: &str, environment: &Environment) -> PathBuf {
    match (path.strip_prefix("~/"), environment.get("HOME")) {
        (Some(rest), Some(home)) => Path::new(home).join(rest),
        _ => PathBuf::from(path),
    }
}

/// Formats a path with `~` for the home folder.
pub fn show(path: &Path, environment: &Environment) -> String {
    let home = environment.get("HOME").filter(|home| *home != "/");
    match home.and_then(|home| path.strip_prefix(home).ok()) {
        Some(rest) => format!("~/{}", rest.display()),
        None => path.display().to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::{choose, show};
    use outrigger_command::Environment;
    use std::path::Path;

    #[test]
    fn named_then_xdg_then_home_then_nothing() {
        let home = Environment::of(&[("HOME", "/home/ada")]);
        let both = Environment::of(&[("HOME", "/home/ada"), ("XDG_DATA_HOME", "/data")]);
        assert_eq!(choose(Some("/x"), &both).unwrap(), Path::new("/x"));
        assert_eq!(choose(Some("~/x"), &home).unwrap(), Path::new("/home/ada/x"));
        assert_eq!(choose(None, &both).unwrap(), Path::new("/data/outrigger"));
        assert_eq!(choose(None, &home).unwrap(), Path::new("/home/ada/.local/share/outrigger"));
        assert_eq!(choose(None, &Environment::default()).unwrap_err().code(), "OUTR-0011");
        assert_eq!(show(Path::new("/home/ada/x"), &home), "~/x");
    }
}
