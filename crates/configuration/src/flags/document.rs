//! The JSON document of a feature flag, and its validation.

use super::rollout::{self, Rollout, STEPS_MAX};
use outrigger_conditions::ConditionError;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::collections::BTreeMap;

/// Most variants of a flag.
pub(super) const VARIANTS_MAX: usize = 64;
/// Most rules of a flag.
pub(super) const RULES_MAX: usize = 64;

/// The definition of a flag. The least there is, `{}`, is a switch that is off.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Document {
    /// The kill switch: a flag that is not enabled always serves `off`, whatever the rules say.
    #[serde(default = "yes")]
    pub enabled: bool,
    /// The values by name. Unless said otherwise `on` is true and `off` is false.
    #[serde(default = "on_and_off")]
    pub variants: BTreeMap<String, Value>,
    /// Looked at in order; the first whose condition holds decides.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rules: Vec<Rule>,
    /// Where no rule holds: a variant that is given to a growing share of keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollout: Option<Rollout>,
    /// For all others. Unless said otherwise the variant `off`.
    #[serde(default = "off")]
    pub default: Serve,
    /// The variant of a flag that is not enabled. Unless said otherwise `off`; where there is no such variant, the default
    /// in the app's code.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub off: Option<String>,
    /// What it is for.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub description: String,
    /// The person or team that answers for it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub owner: String,
    /// The day by which it should be gone, such as `2027-06-30`. Information: nothing happens on that day.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub expires: String,
}

/// A targeting rule.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Rule {
    /// A condition in CEL over `context`, what the app says of the target: `context.country == "NL"`.
    #[serde(rename = "if")]
    pub condition: String,
    /// What is served then.
    pub serve: Serve,
}

/// What a target gets.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Serve {
    /// A variant.
    Variant(String),
    /// Variants by their shares, which need not add up to 100.
    Split(BTreeMap<String, f64>),
}

fn yes() -> bool {
    true
}

fn off() -> Serve {
    Serve::Variant("off".to_owned())
}

fn on_and_off() -> BTreeMap<String, Value> {
    BTreeMap::from([("off".to_owned(), false.into()), ("on".to_owned(), true.into())])
}

impl Default for Document {
    fn default() -> Self {
        Self {
            enabled: true,
            variants: on_and_off(),
            rules: Vec::new(),
            rollout: None,
            default: off(),
            off: None,
            description: String::new(),
            owner: String::new(),
            expires: String::new(),
        }
    }
}

/// Why a document is no flag.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadDocument {
    /// Not what a flag looks like.
    #[error("that is not what a flag looks like: {0}")]
    Shape(String),
    /// It serves a variant that it does not have.
    #[error("there is no variant {0:?}; give `variants` one, or serve another")]
    NoVariant(String),
    /// Too many variants or none.
    #[error("a flag has 1 to {VARIANTS_MAX} variants")]
    Variants,
    /// Too many rules.
    #[error("a flag has at most {RULES_MAX} rules")]
    Rules,
    /// Shares that cannot be shared out by.
    #[error("shares are numbers from 0, one of them above it")]
    Shares,
    /// A condition that cannot be used.
    #[error(transparent)]
    Condition(#[from] ConditionError),
    /// Steps of a roll-out that make none.
    #[error(
        "a roll-out has 1 to {STEPS_MAX} steps with rising percentages up to 100; all but the last say for how many seconds"
    )]
    Steps,
    /// A roll-out that changes nothing.
    #[error(
        "{0:?} is the `default` already, so it cannot be rolled out; give `default` the variant that the others keep"
    )]
    NothingToRollOut(String),
}

impl Document {
    /// Reads a document.
    ///
    /// # Errors
    /// [`BadDocument::Shape`]; whether it makes sense is known when it is compiled ([`super::Flag::compile`]).
    pub fn parse(text: &str) -> Result<Self, BadDocument> {
        // By way of an object: read directly, an empty array would be a flag whose fields are all left out.
        let fields = serde_json::from_str::<Map<String, Value>>(text);
        let document = fields.and_then(|fields| serde_json::from_value(Value::Object(fields)));
        document.map_err(|error| {
            // That way the positions in the text were lost.
            let placed = serde_json::from_str::<Self>(text).err();
            BadDocument::Shape(placed.unwrap_or(error).to_string())
        })
    }

    /// Its text.
    #[must_use]
    pub fn to_text(&self) -> String {
        // Texts, numbers and JSON can always be written.
        serde_json::to_string(self).unwrap_or_default()
    }

    /// The variant of a flag that is not enabled.
    pub(super) fn off_variant(&self) -> Option<&str> {
        let off = || self.variants.contains_key("off").then_some("off");
        self.off.as_deref().or_else(off)
    }

    /// Refuses a roll-out of the default variant: it would change nothing, and could not be stopped. One that is over may stay,
    /// so that every flag can be switched off.
    pub(super) fn check_rollout(&self) -> Result<(), BadDocument> {
        let under_way = |rollout: &&Rollout| self.enabled && rollout.stopped.is_none();
        let Some(Rollout { variant, .. }) = self.rollout.as_ref().filter(under_way) else {
            return Ok(());
        };
        let others = match &self.default {
            Serve::Variant(default) => default != variant,
            Serve::Split(shares) => {
                shares.iter().any(|(name, share)| name != variant && *share > 0.0)
            }
        };
        if others { Ok(()) } else { Err(BadDocument::NothingToRollOut(variant.clone())) }
    }

    pub(super) fn check_sizes(&self) -> Result<(), BadDocument> {
        if !(1..=VARIANTS_MAX).contains(&self.variants.len()) {
            return Err(BadDocument::Variants);
        }
        if self.rules.len() > RULES_MAX {
            return Err(BadDocument::Rules);
        }
        let steps = self.rollout.as_ref().is_none_or(|rollout| rollout::are_steps(&rollout.steps));
        if steps { Ok(()) } else { Err(BadDocument::Steps) }
    }
}
