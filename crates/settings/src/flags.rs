//! The catalogue as flags of a command: one clap argument per row.

use crate::{
    Environment, Layers, Origin,
    catalogue::{CATALOGUE, Setting, ValueType},
    sources::{read_environment, read_file},
};
use clap::{
    Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches, error::Result as ClapResult,
    parser::ValueSource,
};
use outrigger_command::{Context, failure::Failure};
use std::path::{Path, PathBuf};

/// The settings given as flags.
#[derive(Clone, Debug, Default)]
pub struct Flags {
    given: Vec<(&'static Setting, Vec<String>)>,
    /// What [`Flags::read_ahead`] has read.
    merged: Option<(Layers, Option<PathBuf>)>,
}

impl Flags {
    /// [`Flags::layers`], for a setting that is needed before the command runs. The command then gets the same layers, since
    /// the file may be a pipe. `None` after a failure, which the command finds again and reports.
    pub fn read_ahead(
        &mut self,
        file: Option<&Path>,
        environment: &Environment,
    ) -> Option<&Layers> {
        let merged = self.layers(file, environment).ok()?;
        Some(&self.merged.insert(merged).0)
    }

    /// [`Flags::layers`] with the settings file and the environment of a command.
    pub fn layers_in(&self, context: &Context) -> Result<(Layers, Option<PathBuf>), Failure> {
        self.layers(context.settings.as_deref(), &context.environment)
    }

    /// Merges settings file, environment and these flags. Also returns the path of the file, if one was read.
    ///
    /// # Errors
    /// When a value is invalid or a file cannot be used.
    pub fn layers(
        &self,
        file: Option<&Path>,
        environment: &Environment,
    ) -> Result<(Layers, Option<PathBuf>), Failure> {
        if let Some(merged) = &self.merged {
            return Ok(merged.clone());
        }

        let mut layers = Layers::default();
        let file = read_file(&mut layers, file, environment)?;
        read_environment(&mut layers, environment)?;
        for (setting, values) in &self.given {
            let origin = Origin::Flag(setting.flag.to_owned());
            layers.set(setting, values.clone(), origin)?;
        }
        Ok((layers, file))
    }
}

impl Args for Flags {
    fn augment_args(command: Command) -> Command {
        CATALOGUE.iter().fold(command, |command, setting| command.arg(argument(setting)))
    }
    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for Flags {
    fn from_arg_matches(matches: &ArgMatches) -> ClapResult<Self> {
        let given = CATALOGUE.iter().filter_map(|setting| {
            let on_line = matches.value_source(setting.key) == Some(ValueSource::CommandLine);
            let values = on_line.then(|| matches.get_many::<String>(setting.key))??;
            Some((setting, values.cloned().collect()))
        });
        Ok(Self { given: given.collect(), merged: None })
    }
    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> ClapResult<()> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

fn argument(setting: &'static Setting) -> Arg {
    let mut help = setting.help.to_owned();
    if let Some(default) = setting.default {
        help = format!("{help} [default: {default}]");
    }

    let argument = Arg::new(setting.key)
        .long(setting.flag)
        .visible_aliases(setting.aliases.iter().copied())
        .help(help)
        .hide(setting.inert)
        .value_name(value_name(setting.value_type))
        .allow_hyphen_values(matches!(setting.value_type, ValueType::Port | ValueType::Number))
        .allow_negative_numbers(setting.value_type != ValueType::Switch)
        .action(ArgAction::Append);

    let argument = match setting.short {
        Some(letter) => argument.short(letter),
        None => argument,
    };
    match setting.value_type {
        // As Go's flags: bare, or `=value`; a separate word is not its value.
        ValueType::Switch => {
            argument.num_args(0..=1).require_equals(true).default_missing_value("true")
        }
        ValueType::List => argument.value_delimiter(','),
        _ => argument,
    }
}

fn value_name(value_type: ValueType) -> &'static str {
    match value_type {
        ValueType::Text => "TEXT",
        ValueType::Path | ValueType::List => "PATH",
        ValueType::Switch => "BOOL",
        ValueType::Port => "PORT",
        ValueType::Number => "N",
        ValueType::Seconds | ValueType::Millis => "DURATION",
        ValueType::Bytes => "SIZE",
        ValueType::Level => "LEVEL",
        ValueType::OneOf(_) => "WORD",
    }
}

#[cfg(test)]
mod tests {
    use super::{Environment, Flags};
    use clap::{Args, Command, FromArgMatches};

    fn parse(line: &[&str]) -> Flags {
        let command = Flags::augment_args(Command::new("test"));
        Flags::from_arg_matches(&command.try_get_matches_from(line).unwrap()).unwrap()
    }

    #[test]
    fn flags_win_over_variables() {
        let flags = parse(&["test", "--app-id", "flagged", "-d", "a,b", "--resources-path=c"]);
        let environment = Environment::of(&[("APP_ID", "variable"), ("HOME", "/nonexistent")]);
        let (layers, _) = flags.layers(None, &environment).unwrap();
        assert_eq!(layers.text("app.id"), Some("flagged"));
        assert_eq!(layers.list("resources.paths"), ["a", "b", "c"]);
    }

    #[test]
    fn flags_without_a_meaning_here_are_accepted() {
        parse(&["test", "--runtime-path", "/opt/dapr", "--placement-host-address=localhost:50005"]);
    }

    #[test]
    fn switches_as_go_reads_them() {
        let read = |line: &[&str]| {
            let (layers, _) = parse(line).layers(None, &Environment::default()).unwrap();
            layers.switch("metrics.enabled")
        };
        assert!(read(&["test"]));
        assert!(read(&["test", "--enable-metrics"]));
        assert!(!read(&["test", "--enable-metrics=false"]));
    }

    #[test]
    fn negative_numbers_are_values() {
        let flags = parse(&["test", "--app-max-concurrency", "-1", "--metrics-port", "-1"]);
        let (layers, _) = flags.layers(None, &Environment::default()).unwrap();
        assert_eq!(layers.port("metrics.port"), None);
        assert_eq!(layers.number("app.max-concurrency"), Some(-1));
        // Dapr's injector writes the first one into every pod.
        let flags =
            parse(&["test", "--dapr-graceful-shutdown-seconds", "-1", "--max-body-size", "-1"]);
        let (layers, _) = flags.layers(None, &Environment::default()).unwrap();
        assert_eq!(layers.text("shutdown.grace"), Some("5"));
    }
}
