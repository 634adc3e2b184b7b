//! `outrigger config`: every setting, its value and where the value comes from; and, with a verb, the configuration that
//! apps read (`values`).

use outrigger_command::{
    Context, Outcome,
    output::{self, Column, OutputArgs, OutputFormat},
};
use outrigger_configuration::command::values;
use outrigger_settings::{
    catalogue::{CATALOGUE, Setting, ValueType},
    data_dir,
    flags::Flags,
};
use serde_json::{Value, json};
use std::process::ExitCode;

/// Show the effective settings and where each comes from; with a verb, read and change the configuration of apps.
#[derive(Clone, Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(super) struct ConfigArgs {
    #[command(subcommand)]
    subcommand: Option<values::ConfigCommand>,
    #[command(flatten)]
    output: OutputArgs,
    /// Also show settings that have no effect in this build.
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    flags: Flags,
}

const COLUMNS: [Column; 4] = [
    Column("KEY", "key"),
    Column("VALUE", "value"),
    Column("ORIGIN", "origin"),
    Column("FLAG", "flag"),
];

pub(super) async fn run(args: ConfigArgs, context: Context) -> Outcome {
    if let Some(subcommand) = args.subcommand {
        return values::run(subcommand, context).await;
    }

    let (layers, file) = args.flags.layers_in(&context)?;
    let mut rows = Vec::new();
    for setting in CATALOGUE {
        let entry = layers.entry(setting.key);
        if setting.inert && !args.all && entry.is_none() {
            continue;
        }

        let (mut value, mut origin) = match entry {
            Some(entry) => (display_value(setting, &entry.values), entry.origin.to_string()),
            None => match setting.default {
                Some(default) => {
                    (display_value(setting, &[default.to_owned()]), "default".to_owned())
                }
                None => (Value::Null, "unset".to_owned()),
            },
        };
        if setting.key == "data.dir" && entry.is_none() {
            // The only computed default; users look for it here.
            if let Ok(folder) = data_dir::choose(None, &context.environment) {
                value = folder.display().to_string().into();
                origin = "default".to_owned();
            }
        }

        rows.push(json!({
            "key": setting.key,
            "value": value,
            "origin": origin,
            "flag": format!("--{}", setting.flag),
            "variable": setting.variable(),
        }));
    }

    match args.output.format() {
        OutputFormat::Env => {
            for row in rows.iter().filter(|row| !row["value"].is_null()) {
                let value = match &row["value"] {
                    Value::Array(items) => {
                        items.iter().map(output::cell).collect::<Vec<_>>().join(",")
                    }
                    value => output::cell(value),
                };
                let variable = output::cell(&row["variable"]);
                output::line(&format!("{variable}={}", output::shell_value(&value)));
            }
        }
        format => output::rows(format, &COLUMNS, &rows),
    }

    if args.output.format() == OutputFormat::Table {
        let file = file.map_or_else(|| "none found".to_owned(), |path| path.display().to_string());
        output::note(&format!("settings file: {file}"));
    }
    Ok(ExitCode::SUCCESS)
}

fn display_value(setting: &Setting, values: &[String]) -> Value {
    let text = values.last().map_or("", String::as_str);
    let typed = match setting.value_type {
        _ if setting.secret || has_password(text) => return "(hidden)".into(),
        ValueType::List => return values.to_vec().into(),
        ValueType::Port | ValueType::Number => text.parse::<i64>().ok().map(Value::from),
        ValueType::Switch => text.parse::<bool>().ok().map(Value::from),
        _ => None,
    };
    typed.unwrap_or_else(|| text.into())
}

/// Whether `text` is a URL with a password, before its host or in its query.
fn has_password(text: &str) -> bool {
    text.split_once("://").is_some_and(|(_, rest)| {
        let user = rest.rsplit_once('@').map_or("", |(user, _)| user);
        user.contains(':') || rest.contains("password=")
    })
}

#[cfg(test)]
mod tests {
    use super::{CATALOGUE, display_value};

    #[test]
    fn a_url_with_a_password_is_hidden() {
        let store = CATALOGUE.iter().find(|setting| setting.key == "data.store").unwrap();
        for url in ["postgres://me:pw@db/x", "postgres://db/x?password=pw"] {
            assert_eq!(display_value(store, &[url.to_owned()]), "(hidden)");
        }
        for url in ["postgres://me@db:5432/x", "outrigger://a:1,b:2"] {
            assert_eq!(display_value(store, &[url.to_owned()]), url);
        }
    }
}
