//! The JSON document of a feature flag, and its validation.

use super::rollout::{self, Rollout, STEPS_MAX};
use outrigger_conditions::ConditionError;
use outrigger_resources::json::Json;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;

/// Most variants of a flag.
pub(super) const VARIANTS_MAX: usize = 64;
/// Most rules of a flag.
pub(super) const RULES_MAX: usize = 64;

/// The definition of a flag. The minimal document, `{}`, is a boolean flag that is off.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "FlagDocument")]
pub struct Document {
    /// The kill switch: a flag that is not enabled always serves `off`, whatever the rules say.
    #[serde(default = "yes")]
    pub enabled: bool,
    /// The values by name. By default `on` is true and `off` is false.
    #[serde(default = "on_and_off")]
    pub variants: BTreeMap<String, Json>,
    /// Evaluated in order; the first rule whose condition holds decides.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rules: Vec<Rule>,
    /// If no rule matches: a variant that is given to a growing share of keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollout: Option<Rollout>,
    /// Served to all other targets; by default the variant `off`.
    #[serde(default = "off")]
    pub default: Serve,
    /// The variant that a disabled flag serves. By default `off`; if there is no such variant, the default in the app's
    /// code applies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub off: Option<String>,
    /// The purpose of the flag.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub description: String,
    /// The person or team responsible for it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub owner: String,
    /// The day by which it should be removed, such as `2027-06-30`. Informational: nothing happens on that day.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub expires: String,
}

/// A targeting rule.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "FlagRule")]
pub struct Rule {
    /// A CEL condition over `context`, the attributes of the target: `context.country == "NL"`.
    #[serde(rename = "if")]
    pub condition: String,
    /// Served if the condition holds.
    pub serve: Serve,
}

/// A variant, or a split between variants. `true` and `false` are read as the variants `on` and `off`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged, try_from = "Value")]
#[schemars(rename = "FlagServe")]
pub enum Serve {
    /// A variant.
    Variant(String),
    /// Variants by their shares, which need not add up to 100.
    Split(BTreeMap<String, f64>),
}

/// Why a value is no [`Serve`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidServe {
    /// The share of this variant is no number.
    #[error("the share of {0:?} must be a number, not {1}")]
    Share(String, Value),
    /// It is neither a name nor an object.
    #[error(r#"`default` and `serve` take the name of a variant, or shares such as {{"on": 10, "off": 90}}, not {0}"#)]
    Form(Value),
}

impl TryFrom<Value> for Serve {
    type Error = InvalidServe;

    fn try_from(written: Value) -> Result<Self, InvalidServe> {
        let share = |(variant, written): (String, Value)| {
            let quoted = || written.as_str()?.trim().trim_end_matches('%').trim().parse().ok();
            match written.as_f64().or_else(quoted).filter(|share: &f64| share.is_finite()) {
                Some(share) => Ok((variant, share)),
                None => Err(InvalidServe::Share(variant, written)),
            }
        };
        match written {
            Value::String(variant) => Ok(Self::Variant(variant)),
            Value::Bool(is_on) => Ok(Self::Variant(if is_on { "on" } else { "off" }.to_owned())),
            Value::Object(shares) => {
                shares.into_iter().map(share).collect::<Result<_, _>>().map(Self::Split)
            }
            other => Err(InvalidServe::Form(other)),
        }
    }
}

fn yes() -> bool {
    true
}

fn off() -> Serve {
    Serve::Variant("off".to_owned())
}

fn on_and_off() -> BTreeMap<String, Json> {
    BTreeMap::from([
        ("off".to_owned(), Json::Plain(false.into())),
        ("on".to_owned(), Json::Plain(true.into())),
    ])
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

/// Why a flag document is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadDocument {
    /// The JSON does not have the structure of a flag.
    #[error("invalid flag document: {0}")]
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
    /// A share is negative or not finite, or all shares are zero.
    #[error("shares must be numbers of 0 or more, and at least one must be above 0")]
    Shares,
    /// An invalid condition.
    #[error(transparent)]
    Condition(#[from] ConditionError),
    /// The steps of the roll-out are invalid.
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
    /// Parses a document.
    ///
    /// # Errors
    /// [`BadDocument::Shape`]; all other checks happen when it is compiled ([`super::Flag::compile`]).
    pub fn parse(text: &str) -> Result<Self, BadDocument> {
        // Parse an object first: parsed directly, an empty array would be a flag with all defaults.
        let fields = serde_json::from_str::<BTreeMap<String, Json>>(text);
        let document =
            fields.and_then(|fields| serde_json::from_str(&Json::Object(fields).to_string()));
        document.map_err(|error| {
            // Parse again, as the detour lost the positions in the text.
            let with_position = serde_json::from_str::<Self>(text).err();
            BadDocument::Shape(with_position.unwrap_or(error).to_string())
        })
    }

    /// The document as JSON.
    #[must_use]
    pub fn to_text(&self) -> String {
        // Serialising strings, numbers and JSON values cannot fail.
        serde_json::to_string(self).unwrap_or_default()
    }

    /// The variant that a disabled flag serves.
    pub(super) fn off_variant(&self) -> Option<&str> {
        let off = || self.variants.contains_key("off").then_some("off");
        self.off.as_deref().or_else(off)
    }

    /// Rejects a roll-out of the default variant: it would change nothing, and could not be stopped. It is accepted if
    /// it was stopped or the flag is disabled, so that every flag can be switched off.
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
        let steps =
            self.rollout.as_ref().is_none_or(|rollout| rollout::are_valid_steps(&rollout.steps));
        if steps { Ok(()) } else { Err(BadDocument::Steps) }
    }
}
