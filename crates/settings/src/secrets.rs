//! Warnings about variables that look as if they set a secret, and do not. A plain typo refuses the start instead (`typos.rs`).

use crate::{
    app::AppSettings,
    catalogue::Setting,
    typos::{NearMiss, near_miss, secret_variables},
};
use outrigger_command::Environment;

/// Warnings about the variables of the process and of `app` that look as if they set a secret, and do not.
pub fn warnings(process: &Environment, app: &AppSettings) -> Vec<String> {
    let warning = |(name, value): (String, String)| {
        if let Some(NearMiss { intended, .. }) = near_miss(&name) {
            return Some(format!("{name} has no effect on Outrigger: did you mean {intended}?"));
        }
        if !value.is_empty() {
            return None;
        }
        // Only a warning: tools set Dapr's variables to nothing when they want no token.
        let (setting, _) = secret_variables().find(|(_, variable)| *variable == name)?;
        Some(format!("{name} is empty: {}", consequence(setting, app)))
    };
    process.pairs().chain(app.environment.pairs()).filter_map(warning).collect()
}

fn consequence(empty: &Setting, app: &AppSettings) -> &'static str {
    match empty.key {
        "api.admin-token" if app.api.admin_token.is_none() => "operators' routes are open to all",
        "api.token" if app.api.api_token.is_none() => "the API needs no token",
        "app.api-token" if app.app_token.is_none() => "no token is sent to the app",
        _ => "it is ignored",
    }
}

#[cfg(test)]
mod tests {
    use super::{AppSettings, Environment, secret_variables, warnings};
    use crate::{Layers, Origin, read_environment};
    use outrigger_command::failure::Failure;

    /// The warnings of a start with these variables.
    fn start(variables: &[(&str, &str)]) -> Result<Vec<String>, Failure> {
        let environment = Environment::of(variables);
        let mut layers = Layers::default();
        read_environment(&mut layers, &environment)?;
        Ok(warnings(&environment, &AppSettings::read(&layers, "shop", false)?))
    }

    #[test]
    fn no_secret_is_lost_without_a_word() {
        for (setting, name) in secret_variables() {
            assert!(start(&[(&name, "s3cret")]).unwrap().is_empty());
            assert!(start(&[(&name, "")]).unwrap()[0].starts_with(&format!("{name} is empty")));
            let flag = Origin::Flag(setting.flag.to_owned());
            let is_refused = Layers::default().set(setting, vec![String::new()], flag).is_err();
            assert_eq!(
                is_refused,
                ["admin-token", "dapr-api-token", "app-api-token"].contains(&setting.flag)
            );

            for place in 0..name.len() {
                let mut slip = name.clone();
                slip.remove(place);
                let told =
                    start(&[(&slip, "s3cret")]).map_or_else(|it| it.to_string(), |it| it.concat());
                assert!(told.contains(&slip) && !told.contains("s3cret"), "{slip}: {told}");
            }
        }
    }

    #[test]
    fn a_plain_typo_is_refused_unless_the_secret_is_set() {
        for (typo, intended) in [
            ("OUTRIGGER_ADMIN_TOKN", "OUTRIGGER_ADMIN_TOKEN"),
            ("outrigger_admintoken", "OUTRIGGER_ADMIN_TOKEN"),
            ("DAPR_API_TOKN", "DAPR_API_TOKEN"),
            ("DARP_API_TOKEN", "DAPR_API_TOKEN"),
            ("APP_API_TOKENN", "APP_API_TOKEN"),
        ] {
            assert!(start(&[(typo, "a")]).unwrap_err().to_string().contains(intended), "{typo}");
            assert_eq!(start(&[(typo, "a"), (intended, "b")]).unwrap().len(), 1, "{typo}");
        }
    }

    #[test]
    fn variables_of_others_do_not_stop_a_start() {
        for name in [
            "MAP_API_TOKEN",
            "TRIGGER_ADMIN_TOKEN",
            "OUTRIGGER_FENCING_TOKEN",
            "OUTRIGGER_PORT",
            "API_TOKEN",
            "APP_API_KEY",
        ] {
            assert!(start(&[(name, "a")]).unwrap().is_empty(), "{name}");
        }
        for name in
            ["APM_API_TOKEN", "APP_AI_TOKEN", "APP_API_TOKEN2", "Dapr__ApiToken", "DAPR_API_KEY"]
        {
            assert_eq!(start(&[(name, "a")]).unwrap().len(), 1, "{name}");
        }
    }
}
