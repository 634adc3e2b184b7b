//! Rewrites the command line before clap parses it: the program's name, flags with one dash, and flags after the app's
//! command.

use outrigger_command::ProgramName;
use outrigger_settings::catalogue::{CATALOGUE, Setting, ValueType};
use std::ffi::OsString;

/// Rewrites the command line for clap. `daprd` becomes `outrigger sidecar`, and Go-style runtime flags with one dash
/// get a second one. Words after `--` belong to the app and stay unchanged.
pub(super) fn normalise(name: ProgramName, arguments: Vec<OsString>) -> Vec<OsString> {
    let mut words = arguments.into_iter();
    let mut line: Vec<OsString> = words.next().into_iter().collect();
    if name == ProgramName::Daprd {
        line.push("sidecar".into());
    }

    let mut takes_runtime_flags = name == ProgramName::Daprd;
    let mut has_separator = false;
    for word in words.by_ref() {
        has_separator = word == "--";
        if has_separator {
            break;
        }
        if line.len() == 1 {
            takes_runtime_flags |= word == "sidecar" || word == "daprd" || word == "run";
        }
        line.push(if takes_runtime_flags { double_dash(word) } else { word });
    }

    let mut command = Vec::new();
    if name == ProgramName::Dapr && line.get(1).is_some_and(|verb| verb == "run") {
        let flags;
        (flags, command) = split_flags(line.split_off(2));
        line.extend(flags);
    }
    if has_separator || !command.is_empty() {
        line.push("--".into());
    }
    line.extend(command.into_iter().chain(words));
    line
}

/// Splits the words of `dapr run` into its flags, in any position, and the rest, which is the app's command.
fn split_flags(words: Vec<OsString>) -> (Vec<OsString>, Vec<OsString>) {
    let mut flags = Vec::new();
    let mut command = Vec::new();
    let mut words = words.into_iter();
    while let Some(word) = words.next() {
        match word.to_str().and_then(takes_value) {
            None => command.push(word),
            Some(takes_value) => {
                flags.push(word);
                if takes_value {
                    flags.extend(words.next());
                }
            }
        }
    }
    (flags, command)
}

/// A flag of `run` that is no setting.
struct RunFlag {
    long: &'static str,
    short: Option<char>,
    takes_value: bool,
}

const RUN_FLAGS: [RunFlag; 5] = [
    RunFlag { long: "run-file", short: Some('f'), takes_value: true },
    RunFlag { long: "settings", short: None, takes_value: true },
    RunFlag { long: "restart", short: None, takes_value: false },
    RunFlag { long: "notify-systemd", short: None, takes_value: false },
    RunFlag { long: "help", short: Some('h'), takes_value: false },
];

/// Whether the flag `word` takes the next word as its value; `None` if `word` is not a flag of `run`.
fn takes_value(word: &str) -> Option<bool> {
    let has_value = |setting: &Setting| setting.value_type != ValueType::Switch;
    if let Some(long) = word.strip_prefix("--") {
        let name = long.split_once('=').map_or(long, |(name, _)| name);
        let takes = match RUN_FLAGS.iter().find(|flag| flag.long == name) {
            Some(flag) => flag.takes_value,
            None => has_value(setting(name)?),
        };
        return Some(takes && !long.contains('='));
    }

    let letters = word.strip_prefix('-')?;
    let letter = letters.chars().next()?;
    let takes = match RUN_FLAGS.iter().find(|flag| flag.short == Some(letter)) {
        Some(flag) => flag.takes_value,
        None => has_value(CATALOGUE.iter().find(|setting| setting.short == Some(letter))?),
    };
    // In `-p3000` the value is attached.
    Some(takes && letters.len() == 1)
}

fn setting(flag: &str) -> Option<&'static Setting> {
    CATALOGUE.iter().find(|setting| setting.flag == flag || setting.aliases.contains(&flag))
}

fn double_dash(word: OsString) -> OsString {
    let Some(rest) = word.to_str().and_then(|text| text.strip_prefix('-')) else {
        return word;
    };
    let flag = rest.split('=').next().unwrap_or_default();
    let is_known =
        setting(flag).is_some() || ["version", "build-info", "wait", "help"].contains(&flag);
    if is_known { format!("--{rest}").into() } else { word }
}

#[cfg(test)]
mod tests {
    use super::{ProgramName, normalise};
    use std::ffi::OsString;

    fn line(words: &[&str]) -> Vec<String> {
        let words: Vec<OsString> = words.iter().map(OsString::from).collect();
        let name = ProgramName::of(words.first());
        normalise(name, words).into_iter().map(|word| word.into_string().unwrap()).collect()
    }

    #[test]
    fn daprd_becomes_the_sidecar_command() {
        assert_eq!(
            line(&[
                "/usr/bin/daprd",
                "-app-id",
                "a",
                "--dapr-http-port=1",
                "-enable-metrics=false"
            ]),
            [
                "/usr/bin/daprd",
                "sidecar",
                "--app-id",
                "a",
                "--dapr-http-port=1",
                "--enable-metrics=false"
            ]
        );
    }

    #[test]
    fn short_flags_values_and_app_arguments_are_unchanged() {
        assert_eq!(
            line(&["outrigger", "run", "-a", "x", "-app-port", "-1", "--", "app", "-app-id"]),
            ["outrigger", "run", "-a", "x", "--app-port", "-1", "--", "app", "-app-id"]
        );
        assert_eq!(line(&["outrigger", "invoke", "-config"]), ["outrigger", "invoke", "-config"]);
    }

    #[test]
    fn dapr_run_accepts_flags_in_any_position() {
        let line = |text: &str| line(&text.split(' ').collect::<Vec<_>>()).join(" ");
        for (typed, read) in [
            (
                "dapr run --app-id x node app.js --resources-path ../components",
                "dapr run --app-id x --resources-path ../components -- node app.js",
            ),
            (
                "dapr run python3 app.py -p 3000 --log-level=warn --enable-api-logging -H3500",
                "dapr run -p 3000 --log-level=warn --enable-api-logging -H3500 -- python3 app.py",
            ),
            ("dapr run -a x -- app --app-id y", "dapr run -a x -- app --app-id y"),
            ("dapr run -a x app -- --app-id y", "dapr run -a x -- app --app-id y"),
            ("dapr run -f . --app-id y", "dapr run -f . --app-id y"),
            ("dapr invoke -a x --method y", "dapr invoke -a x --method y"),
            ("outrigger run app --app-id y", "outrigger run app --app-id y"),
        ] {
            assert_eq!(line(typed), read);
        }
    }
}
