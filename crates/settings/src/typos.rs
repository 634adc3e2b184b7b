//! Slips in the variables of secret settings. A token that does not arrive leaves a door open, and nothing else would tell.
//!
//! The environment is shared with the app and its tools, whose own variables can resemble ours. So a start is refused only for a
//! name that cannot be anything but a typo, and other near misses get a warning.

use crate::{
    catalogue::{CATALOGUE, Setting},
    origin::Origin,
};
use outrigger_command::{
    Environment,
    failure::{Exit, Failure},
};
use outrigger_resources::spellings::nearest;

/// With one letter changed, a shorter word is often another word: `APP_AI_TOKEN`, `DAPP_API_TOKEN`.
const DISTINCT_LETTERS_MIN: usize = 5;

/// A variable whose name is nearly that of a secret setting.
#[derive(Clone, Debug)]
pub(crate) struct NearMiss {
    pub(crate) setting: &'static Setting,
    written: String,
    pub(crate) intended: String,
    likeness: Likeness,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Likeness {
    /// It may be somebody else's variable.
    Similar,
    Typo,
}

impl NearMiss {
    pub(crate) fn refusal(&self) -> Failure {
        let Self { written, intended, .. } = self;
        Failure::new(
            "OUTR-0002",
            Exit::Usage,
            format!("{written} names no setting, and {intended} is not set"),
        )
        .at(Origin::Variable(written.clone()))
        .help(format!("rename it to {intended}, or remove it"))
    }
}

/// The variables that hold a secret under a plainly misspelt name.
pub(crate) fn typos(environment: &Environment) -> Vec<NearMiss> {
    let filled = environment.pairs().filter(|(_, value)| !value.is_empty());
    filled
        .filter_map(|(name, _)| near_miss(&name))
        .filter(|miss| miss.likeness == Likeness::Typo)
        .collect()
}

fn variables(setting: &'static Setting) -> impl Iterator<Item = String> {
    setting.env.iter().map(|name| (*name).to_owned()).chain([setting.variable()])
}

pub(crate) fn secret_variables() -> impl Iterator<Item = (&'static Setting, String)> {
    let secrets = CATALOGUE.iter().filter(|setting| setting.secret);
    secrets.flat_map(|setting| variables(setting).map(move |name| (setting, name)))
}

pub(crate) fn near_miss(written: &str) -> Option<NearMiss> {
    let misses = secret_variables().filter_map(|(setting, intended)| {
        let likeness = likeness(written, &intended)?;
        Some(NearMiss { setting, written: written.to_owned(), intended, likeness })
    });
    // Of equals the first, which is the variable's usual name.
    let best = misses.min_by_key(|miss| std::cmp::Reverse(miss.likeness))?;
    let is_real = CATALOGUE.iter().flat_map(variables).any(|name| name == written);
    (!is_real).then_some(best)
}

/// Compares word by word, since most of the letters are the same in every `.._API_TOKEN`.
fn likeness(written: &str, intended: &str) -> Option<Likeness> {
    let written = written.to_ascii_uppercase();
    let written = words(&written);
    let intended = words(intended);
    if written.concat() == intended.concat() {
        // Frameworks spell their own settings so, as .NET does with `Dapr__ApiToken`.
        let is_ours = intended.first() == Some(&"OUTRIGGER");
        return Some(if is_ours { Likeness::Typo } else { Likeness::Similar });
    }

    // `DAPR_API_KEY`. Many apps have an `APP_API_KEY` of their own.
    if let ([start @ .., "KEY" | "SECRET"], [known @ .., "TOKEN"]) = (&written[..], &intended[..])
        && start == known
        && start.first() != Some(&"APP")
    {
        return Some(Likeness::Similar);
    }
    if written.len() != intended.len() {
        // `DAPR_TOKEN`. Many apps have an `APP_TOKEN` of their own.
        let lacks_middle =
            matches!(intended[..], [first, _, last] if first != "APP" && written == [first, last]);
        return lacks_middle.then_some(Likeness::Similar);
    }

    let mut differing =
        written.into_iter().zip(intended).filter(|(written, intended)| written != intended);
    differing.try_fold(Likeness::Typo, |least, (written, intended)| {
        Some(least.min(word_likeness(written, intended)?))
    })
}

fn words(name: &str) -> Vec<&str> {
    name.split(['_', '-', '.', ' ']).filter(|word| !word.is_empty()).collect()
}

fn word_likeness(written: &str, intended: &str) -> Option<Likeness> {
    if written.len().abs_diff(intended.len()) > 1 {
        return None;
    }
    nearest(intended, [written])?;
    // `TOKENS` and `TOKEN2` are names that people choose.
    let is_variant =
        written.strip_prefix(intended).is_some_and(|end| end == "S" || end.parse::<u8>().is_ok());
    let is_swapped = sorted(written) == sorted(intended);
    let is_typo = is_swapped || (intended.len() >= DISTINCT_LETTERS_MIN && !is_variant);
    Some(if is_typo { Likeness::Typo } else { Likeness::Similar })
}

fn sorted(word: &str) -> Vec<u8> {
    let mut letters = word.as_bytes().to_vec();
    letters.sort_unstable();
    letters
}
