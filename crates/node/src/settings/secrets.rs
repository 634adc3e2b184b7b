//! Slips in the variables of secret settings. A token that does not arrive leaves a door open, and nothing else would tell.
//!
//! The environment is shared with the app and its tools, whose own variables can resemble ours. So a start is refused only for a
//! name that cannot be anything but a typo, and other near misses get a warning.

use super::{
    Environment, Origin,
    app::AppSettings,
    catalogue::{CATALOGUE, Setting},
};
use outrigger_command::failure::{Exit, Failure};
use outrigger_resources::spellings::nearest;

/// With one letter changed, a shorter word is often another word: `APP_AI_TOKEN`, `DAPP_API_TOKEN`.
const DISTINCT_LETTERS_MIN: usize = 5;

/// A variable whose name is nearly that of a secret setting.
#[derive(Clone, Debug)]
pub(super) struct NearMiss {
    pub(super) setting: &'static Setting,
    given: String,
    meant: String,
    likeness: Likeness,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Likeness {
    /// It may be somebody else's variable.
    Similar,
    Typo,
}

impl NearMiss {
    pub(super) fn refusal(&self) -> Failure {
        let Self { given, meant, .. } = self;
        Failure::new(
            "OUTR-0002",
            Exit::Usage,
            format!("{given} names no setting, and {meant} is not set"),
        )
        .at(Origin::Variable(given.clone()))
        .help(format!("rename it to {meant}, or remove it"))
    }
}

/// Whether `setting` is a token without which an API is open. Scripts pass the other secrets empty on purpose, as `--join` on
/// the first node.
pub(super) fn opens_when_empty(setting: &Setting) -> bool {
    setting.secret && (setting.key.starts_with("api.") || setting.key.starts_with("app."))
}

/// The variables that hold a secret under a plainly misspelt name.
pub(super) fn typos(environment: &Environment) -> Vec<NearMiss> {
    let filled = environment.pairs().filter(|(_, value)| !value.is_empty());
    filled
        .filter_map(|(name, _)| near_miss(&name))
        .filter(|it| it.likeness == Likeness::Typo)
        .collect()
}

/// Warnings about the variables of the process and of `app` that look as if they set a secret, and do not.
pub(crate) fn warnings(process: &Environment, app: &AppSettings) -> Vec<String> {
    let warning = |(name, value): (String, String)| {
        if let Some(NearMiss { meant, .. }) = near_miss(&name) {
            return Some(format!("{name} has no effect on Outrigger: did you mean {meant}?"));
        }
        if !value.is_empty() {
            return None;
        }
        // Only a warning: tools set Dapr's variables to nothing when they want no token.
        let (setting, _) = secret_variables().find(|(_, known)| *known == name)?;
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

fn variables(setting: &'static Setting) -> impl Iterator<Item = String> {
    setting.env.iter().map(|name| (*name).to_owned()).chain([setting.variable()])
}

fn secret_variables() -> impl Iterator<Item = (&'static Setting, String)> {
    let secrets = CATALOGUE.iter().filter(|setting| setting.secret);
    secrets.flat_map(|setting| variables(setting).map(move |name| (setting, name)))
}

fn near_miss(given: &str) -> Option<NearMiss> {
    let misses = secret_variables().filter_map(|(setting, meant)| {
        let likeness = likeness(given, &meant)?;
        Some(NearMiss { setting, given: given.to_owned(), meant, likeness })
    });
    // Of equals the first, which is the variable's usual name.
    let best = misses.min_by_key(|it| std::cmp::Reverse(it.likeness))?;
    let is_real = CATALOGUE.iter().flat_map(variables).any(|name| name == given);
    (!is_real).then_some(best)
}

/// Compares word by word, since most of the letters are the same in every `.._API_TOKEN`.
fn likeness(given: &str, meant: &str) -> Option<Likeness> {
    let given = given.to_ascii_uppercase();
    let given = words(&given);
    let meant = words(meant);
    if given.concat() == meant.concat() {
        // Frameworks spell their own settings so, as .NET does with `Dapr__ApiToken`.
        let is_ours = meant.first() == Some(&"OUTRIGGER");
        return Some(if is_ours { Likeness::Typo } else { Likeness::Similar });
    }
    // `DAPR_API_KEY`. Many apps have an `APP_API_KEY` of their own.
    if let ([start @ .., "KEY" | "SECRET"], [known @ .., "TOKEN"]) = (&given[..], &meant[..])
        && start == known
        && start.first() != Some(&"APP")
    {
        return Some(Likeness::Similar);
    }
    if given.len() != meant.len() {
        // `DAPR_TOKEN`. Many apps have an `APP_TOKEN` of their own.
        let lacks_middle =
            matches!(meant[..], [first, _, last] if first != "APP" && given == [first, last]);
        return lacks_middle.then_some(Likeness::Similar);
    }
    let mut differing = given.into_iter().zip(meant).filter(|(given, meant)| given != meant);
    differing.try_fold(Likeness::Typo, |least, (given, meant)| {
        Some(least.min(word_likeness(given, meant)?))
    })
}

fn words(name: &str) -> Vec<&str> {
    name.split(['_', '-', '.', ' ']).filter(|word| !word.is_empty()).collect()
}

fn word_likeness(given: &str, meant: &str) -> Option<Likeness> {
    if given.len().abs_diff(meant.len()) > 1 {
        return None;
    }
    nearest(meant, [given])?;
    // `TOKENS` and `TOKEN2` are names that people choose.
    let is_variant =
        given.strip_prefix(meant).is_some_and(|end| end == "S" || end.parse::<u8>().is_ok());
    let is_swapped = sorted(given) == sorted(meant);
    let is_typo = is_swapped || (meant.len() >= DISTINCT_LETTERS_MIN && !is_variant);
    Some(if is_typo { Likeness::Typo } else { Likeness::Similar })
}

fn sorted(word: &str) -> Vec<u8> {
    let mut letters = word.as_bytes().to_vec();
    letters.sort_unstable();
    letters
}

#[cfg(test)]
mod tests {
    use super::{AppSettings, Environment, Failure, Origin, secret_variables, warnings};
    use crate::settings::{Layers, read_environment};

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
        for (typo, meant) in [
            ("OUTRIGGER_ADMIN_TOKN", "OUTRIGGER_ADMIN_TOKEN"),
            ("outrigger_admintoken", "OUTRIGGER_ADMIN_TOKEN"),
            ("DAPR_API_TOKN", "DAPR_API_TOKEN"),
            ("DARP_API_TOKEN", "DAPR_API_TOKEN"),
            ("APP_API_TOKENN", "APP_API_TOKEN"),
        ] {
            assert!(start(&[(typo, "a")]).unwrap_err().to_string().contains(meant), "{typo}");
            assert_eq!(start(&[(typo, "a"), (meant, "b")]).unwrap().len(), 1, "{typo}");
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
