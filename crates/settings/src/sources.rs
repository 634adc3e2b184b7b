//! Reads settings from the settings file and from environment variables.

use crate::{
    Layers, Origin,
    catalogue::{CATALOGUE, Setting, ValueType},
    typos::typos,
};
use outrigger_command::{
    Environment,
    failure::{Exit, Failure},
};
use outrigger_resources::{Leaf, Origin as FileOrigin, Severity, leaves, spellings::nearest};
use std::path::{Path, PathBuf};

/// Applies the variables of `environment` on top of `layers`.
///
/// # Errors
/// When a value is invalid, or a variable begins with `OUTRIGGER__` and names no setting.
pub fn read_environment(layers: &mut Layers, environment: &Environment) -> Result<(), Failure> {
    for setting in CATALOGUE {
        let own_variable = setting.variable();
        // The project's own spelling is the strongest, so it comes last.
        for name in setting.env.iter().copied().chain([own_variable.as_str()]) {
            if let Some(value) = environment.get(name) {
                layers.set(setting, split(setting, value), Origin::Variable(name.to_owned()))?;
            }
        }
    }
    layers.typos.extend(typos(environment));

    let is_known = |name: &str| CATALOGUE.iter().any(|setting| setting.variable() == name);
    let stray =
        environment.pairs().find(|(name, _)| name.starts_with("OUTRIGGER__") && !is_known(name));
    match stray {
        None => Ok(()),
        Some((name, _)) => {
            Err(Failure::new("OUTR-0002", Exit::Usage, format!("{name} names no setting"))
                .help("see `outrigger config` for all of them"))
        }
    }
}

fn split(setting: &Setting, value: &str) -> Vec<String> {
    if setting.value_type == ValueType::List {
        return value
            .split(',')
            .map(|part| part.trim().to_owned())
            .filter(|part| !part.is_empty())
            .collect();
    }
    vec![value.to_owned()]
}

/// The settings file to read: the one asked for, else the first that exists of `./outrigger.yaml`,
/// `$XDG_CONFIG_HOME/outrigger/outrigger.yaml` and `/etc/outrigger/outrigger.yaml`; each may end in `.yml`.
///
/// # Errors
/// When the file asked for cannot be read, or any found one is malformed.
pub(crate) fn read_file(
    layers: &mut Layers,
    explicit_path: Option<&Path>,
    environment: &Environment,
) -> Result<Option<PathBuf>, Failure> {
    let Some(path) = explicit_path.map(Path::to_owned).or_else(|| search(environment)) else {
        return Ok(None);
    };
    let source = std::fs::read(&path).map_err(|error| {
        let what = "the settings file cannot be read";
        Failure::new("OUTR-0003", Exit::Usage, what).at(path.display()).why(error)
    })?;
    let (leaves, issues) = leaves(&path, &source);
    if let Some(issue) = issues.iter().find(|issue| issue.severity == Severity::Error) {
        let what = format!("the settings file cannot be used: {}", issue.message);
        return Err(Failure::new("OUTR-0003", Exit::Usage, what)
            .at(&issue.origin)
            .shown(&issue.origin)
            .help(issue.remedy.clone()));
    }

    for Leaf { key, values, origin } in leaves {
        let matching = CATALOGUE.iter().find(|setting| setting.key.eq_ignore_ascii_case(&key));
        let setting = matching.ok_or_else(|| unknown_key(&key, &origin))?;
        if setting.secret {
            let what = format!("{key} is a secret and does not belong in a file");
            return Err(Failure::new("OUTR-0003", Exit::Usage, what)
                .at(origin)
                .help(format!("set {}", setting.variable())));
        }

        if setting.value_type != ValueType::List && values.len() > 1 {
            let what = format!("{key} takes one value, not a list");
            return Err(Failure::new("OUTR-0001", Exit::Usage, what).at(&origin).shown(&origin));
        }
        layers
            .set(setting, values, Origin::File(path.clone()))
            .map_err(|failure| failure.shown(&origin))?;
    }
    Ok(Some(path))
}

fn unknown_key(key: &str, origin: &FileOrigin) -> Failure {
    let failure = Failure::new("OUTR-0002", Exit::Usage, format!("{key} names no setting"))
        .at(origin)
        .shown(origin);
    let keys = || CATALOGUE.iter().map(|setting| setting.key);
    let last = |key: &str| key.rsplit('.').next().unwrap_or_default().to_owned();

    // Each segment must resemble its counterpart: `server.port` is not a typo for `peer.port`.
    let is_alike = |candidate: &&str| {
        let mut words = key.split('.').zip(candidate.split('.'));
        words.all(|(word, candidate)| nearest(word, [candidate]).is_some())
    };
    let near = nearest(key, keys().filter(is_alike))
        .or_else(|| keys().find(|candidate| last(candidate) == last(key)))
        .or_else(|| {
            // Users may write the flag's name as the key.
            let flag = last(key).replace('_', "-");
            let has_flag = |setting: &&Setting| {
                setting.flag == flag || setting.aliases.contains(&flag.as_str())
            };
            CATALOGUE.iter().find(has_flag).map(|setting| setting.key)
        });

    let failure = match near {
        Some(near) => failure.help(format!("did you mean {near}?")),
        None => failure,
    };
    failure.help("see `outrigger config` for all of them")
}

fn search(environment: &Environment) -> Option<PathBuf> {
    let home = environment.get("HOME").map(|home| Path::new(home).join(".config"));
    let user = environment.get("XDG_CONFIG_HOME").map(PathBuf::from).or(home);
    let folders = [
        Some(PathBuf::new()),
        user.map(|user| user.join("outrigger")),
        Some("/etc/outrigger".into()),
    ];
    let names = ["outrigger.yaml", "outrigger.yml"];
    let files =
        folders.into_iter().flatten().flat_map(|folder| names.map(|name| folder.join(name)));
    files.into_iter().find(|path| path.is_file())
}

#[cfg(test)]
mod tests {
    use super::{CATALOGUE, Environment, read_environment, read_file};
    use crate::{Layers, Origin};

    fn from_file(text: &str) -> Result<Layers, outrigger_command::failure::Failure> {
        from_bytes(text.as_bytes())
    }

    fn from_bytes(text: &[u8]) -> Result<Layers, outrigger_command::failure::Failure> {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("outrigger.yaml");
        std::fs::write(&path, text).unwrap();
        let mut layers = Layers::default();
        read_file(&mut layers, Some(&path), &Environment::default())?;
        Ok(layers)
    }

    #[test]
    fn nested_keys_and_lists() {
        let layers = from_file("http:\n  port: 3600\nresources:\n  paths: [a, b]\n").unwrap();
        assert_eq!(layers.port("http.port"), Some(3600));
        assert_eq!(layers.list("resources.paths"), ["a", "b"]);
    }

    #[test]
    fn unknown_keys_and_secrets_are_rejected() {
        let unknown_key = from_file("server:\n  port: 3600\n").unwrap_err();
        assert_eq!(unknown_key.code(), "OUTR-0002");
        assert!(unknown_key.to_string().contains("did you mean app.port?"), "{unknown_key}");
        assert_eq!(from_file("api:\n  token: x\n").unwrap_err().code(), "OUTR-0003");
        assert_eq!(from_file("a: [").unwrap_err().code(), "OUTR-0003");
    }

    #[test]
    fn errors_are_shown_with_their_line() {
        for (text, code, parts) in [
            ("calls:\n  timeuot: 30s\n", "OUTR-0002", ["2 |   timeuot", "calls.timeout?"]),
            ("http:\n  port: 1\nhttp:\n  port: 2\n", "OUTR-0003", ["3 | http", "given twice"]),
            ("data_dir: 0042\n", "OUTR-0002", ["1 | data_dir", "data.dir?"]),
            ("app:\n  id: [a, b]\n", "OUTR-0001", ["2 |   id: [a, b]", "not a list"]),
            ("max_body_size: 1Mi\n", "OUTR-0002", ["1 | max_body", "limits.body-size?"]),
            ("http:\n  port: 35x\n", "OUTR-0001", ["2 |   port: 35x", "whole number"]),
            ("http:\n\tport: 1\n", "OUTR-0003", ["2 |  port", "tab"]),
        ] {
            let failure = from_file(text).unwrap_err();
            assert_eq!(failure.code(), code, "{failure}");
            for part in parts {
                assert!(failure.to_string().contains(part), "{part} in {failure}");
            }
        }
        assert_eq!(from_file("HTTP:\n  Port: 3610\n").unwrap().port("http.port"), Some(3610));
    }

    /// Each key of the catalogue with a letter too many, at each of its levels.
    #[test]
    fn no_misspelt_key_passes() {
        for setting in CATALOGUE.iter().filter(|setting| !setting.secret) {
            let words: Vec<&str> = setting.key.split('.').collect();
            for wrong in 0..words.len() {
                let mut text = String::new();
                for (depth, word) in words.iter().enumerate() {
                    let typo = if depth == wrong { "q" } else { "" };
                    text.push_str(&format!("{}{word}{typo}:\n", "  ".repeat(depth)));
                }
                let text = format!("{} 1\n", text.trim_end());
                let failure = from_file(&text).unwrap_err().to_string();
                assert!(failure.contains("names no setting"), "{text}{failure}");
                assert!(failure.contains("did you mean"), "{text}{failure}");
            }
        }
    }

    #[test]
    fn encodings_and_line_endings_are_accepted() {
        let clean = "http:\n  port: 3600\nresources:\n  paths: [a, b]\n";
        let wide = format!("\u{feff}{clean}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        for saved in [
            format!("\u{feff}{clean}").into_bytes(),
            clean.replace('\n', "\r\n").into_bytes(),
            clean.replace('\n', "  \t\n").into_bytes(),
            wide,
        ] {
            let layers = from_bytes(&saved).unwrap();
            assert_eq!(layers.port("http.port"), Some(3600));
            assert_eq!(layers.list("resources.paths"), ["a", "b"]);
        }
        let garbled = from_bytes(b"app:\n  id: Z\xfcrich\n").unwrap_err().to_string();
        assert!(garbled.contains("not UTF-8") && garbled.contains(":2:8"), "{garbled}");
    }

    #[test]
    fn our_own_variable_wins_over_the_shared_one() {
        let mut layers = Layers::default();
        let environment = Environment::of(&[("OUTRIGGER__APP__ID", "ours"), ("APP_ID", "theirs")]);
        read_environment(&mut layers, &environment).unwrap();
        assert_eq!(layers.text("app.id"), Some("ours"));
        let origin = layers.entry("app.id").unwrap().origin.clone();
        assert_eq!(origin, Origin::Variable("OUTRIGGER__APP__ID".into()));
        let stray = Environment::of(&[("OUTRIGGER__APP__IDD", "x")]);
        assert_eq!(read_environment(&mut layers, &stray).unwrap_err().code(), "OUTR-0002");
    }
}
