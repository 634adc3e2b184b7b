//! Evaluation of a compiled feature flag, which depends only on a target and a time.

use super::{
    document::{BadDocument, Document, Serve},
    rollout::Rollout,
};
use outrigger_conditions::{Condition, Subject, Undecided};
use outrigger_kernel::Wall;
use outrigger_resilience::{sticky_key, sticky_score};
use outrigger_resources::json::Json;
use serde_json::Value;

/// The name by which conditions refer to the attributes of the target.
const VARIABLE: &str = "context";

/// A compiled flag.
#[derive(Debug)]
pub struct Flag {
    /// The source document.
    pub document: Document,
    /// The version of that document.
    pub version: u64,
    variants: Vec<Variant>,
    rules: Vec<(Condition, Choice)>,
    rollout: Option<Staged>,
    default: Choice,
    off: Option<usize>,
}

#[derive(Debug)]
struct Variant {
    name: String,
    value: Json,
    /// The variant's hash, against which targeting keys are scored.
    hash: u64,
}

#[derive(Debug)]
struct Staged {
    variant: usize,
    /// The hash that stands for all other variants when keys are scored.
    others: u64,
    plan: Rollout,
}

/// A compiled `Serve`, with indices into `variants`.
#[derive(Debug)]
enum Choice {
    One(usize),
    Split(Vec<(usize, f64)>),
}

/// The user or thing that a flag is evaluated for.
#[derive(Debug)]
pub struct Target<'a> {
    /// The hash of its targeting key, which makes splits sticky.
    key: Option<u64>,
    subject: Subject<'a>,
}

/// The evaluation context is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadTarget {
    /// The context is not an object.
    #[error("the context must be an object of attributes")]
    NotAnObject,
    /// The targeting key is not a string.
    #[error("the targetingKey must be a string")]
    Key,
}

/// The flag splits by targeting key, and the target has none.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the flag is given to a share of keys, and the context has no targetingKey")]
pub struct TargetingKeyMissing;

/// Why a flag has no value for a target.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EvaluationError {
    /// The value depends on a key that the target lacks.
    #[error(transparent)]
    TargetingKeyMissing(#[from] TargetingKeyMissing),
    /// It is not known whether a rule matches.
    #[error(transparent)]
    Undecided(#[from] Undecided),
}

/// The result of evaluating a flag.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Answer<'a> {
    /// The variant; `None` for the default in the app's code.
    pub variant: Option<&'a str>,
    /// Its value.
    pub value: Option<&'a Json>,
    /// Why this variant was chosen.
    pub reason: Reason,
}

/// Why an evaluation chose its variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// All targets get the same variant.
    Static,
    /// No rule matched.
    Default,
    /// A rule matched.
    TargetingMatch,
    /// A split or a roll-out decided.
    Split,
    /// The flag is not enabled.
    Disabled,
}

impl<'a> Target<'a> {
    /// The target that `context` describes; `context` may be null.
    ///
    /// # Errors
    /// See [`BadTarget`].
    pub fn new(context: &'a Value) -> Result<Self, BadTarget> {
        let key = match context {
            Value::Null => None,
            Value::Object(attributes) => match attributes.get("targetingKey") {
                None | Some(Value::Null) => None,
                Some(Value::String(key)) => Some(key.as_str()).filter(|key| !key.is_empty()),
                Some(_) => return Err(BadTarget::Key),
            },
            _ => return Err(BadTarget::NotAnObject),
        };
        let key = key.map(|key| sticky_key(key.as_bytes()));
        Ok(Self { key, subject: Subject::new(context) })
    }
}

impl Flag {
    /// Compiles the document of the flag `name`.
    ///
    /// # Errors
    /// See [`BadDocument`].
    pub fn compile(name: &str, version: u64, document: Document) -> Result<Self, BadDocument> {
        document.check_sizes()?;
        let hash = |variant: &str| sticky_key(format!("{name}\0{variant}").as_bytes());
        let variants = document.variants.iter().map(|(variant, value)| Variant {
            name: variant.clone(),
            value: value.clone(),
            hash: hash(variant),
        });
        let variants: Vec<Variant> = variants.collect();
        let index_of = |variant: &str| {
            let position = variants.iter().position(|candidate| candidate.name == variant);
            position.ok_or_else(|| BadDocument::NoVariant(variant.to_owned()))
        };
        let choice = |serve: &Serve| match serve {
            Serve::Variant(variant) => Ok(Choice::One(index_of(variant)?)),
            Serve::Split(shares) => {
                let valid = shares.values().all(|share| share.is_finite() && *share >= 0.0);
                if !valid || !shares.values().any(|share| *share > 0.0) {
                    return Err(BadDocument::Shares);
                }
                let shares = shares.iter().map(|(variant, share)| Ok((index_of(variant)?, *share)));
                Ok(Choice::Split(shares.collect::<Result<_, BadDocument>>()?))
            }
        };

        let rules = document.rules.iter().map(|rule| {
            let condition = Condition::compile(&rule.condition, VARIABLE)?;
            Ok((condition, choice(&rule.serve)?))
        });
        let rules = rules.collect::<Result<_, BadDocument>>()?;
        let staged = |plan: &Rollout| {
            // The leading NUL keeps this name apart from those of variants.
            let others = hash("\0others");
            Ok::<_, BadDocument>(Staged {
                variant: index_of(&plan.variant)?,
                others,
                plan: plan.clone(),
            })
        };

        let rollout = document.rollout.as_ref().map(staged).transpose()?;
        let default = choice(&document.default)?;
        let off = document.off_variant().map(&index_of).transpose()?;
        Ok(Self { rules, rollout, default, off, version, variants, document })
    }

    /// Evaluates the flag for `target` at `now`.
    ///
    /// # Errors
    /// See [`EvaluationError`].
    pub fn resolve(&self, target: &Target<'_>, now: Wall) -> Result<Answer<'_>, EvaluationError> {
        if !self.document.enabled {
            return Ok(self.answer(self.off, Reason::Disabled));
        }
        for (condition, choice) in &self.rules {
            if condition.decide(&target.subject)? {
                return Ok(self.choose(choice, target, Reason::TargetingMatch)?);
            }
        }
        Ok(self.unmatched(target, now)?)
    }

    /// Like [`Flag::resolve`]. If a rule is undecided, the answer is the default in the app's code.
    ///
    /// # Errors
    /// If the result depends on the targeting key and the target has none.
    #[deprecated(note = "use `resolve`, which reports an undecided rule")]
    pub fn evaluate(
        &self,
        target: &Target<'_>,
        now: Wall,
    ) -> Result<Answer<'_>, TargetingKeyMissing> {
        self.resolve(target, now).or_else(|error| match error {
            EvaluationError::TargetingKeyMissing(missing) => Err(missing),
            EvaluationError::Undecided(_) => Ok(self.answer(None, Reason::Default)),
        })
    }

    /// The answer for a target that no rule matches.
    fn unmatched(&self, target: &Target<'_>, now: Wall) -> Result<Answer<'_>, TargetingKeyMissing> {
        if let Some(staged) = &self.rollout {
            let percent = staged.plan.percent(now);
            if percent >= 100.0 || (percent > 0.0 && self.is_treated(staged, percent, target)?) {
                return Ok(self.answer(Some(staged.variant), Reason::Split));
            }
        }
        let fixed = self.rules.is_empty() && self.rollout.is_none();
        self.choose(&self.default, target, if fixed { Reason::Static } else { Reason::Default })
    }

    fn is_treated(
        &self,
        staged: &Staged,
        percent: f64,
        target: &Target<'_>,
    ) -> Result<bool, TargetingKeyMissing> {
        let key = target.key.ok_or(TargetingKeyMissing)?;
        let treated = self.variants.get(staged.variant).map_or(0, |variant| variant.hash);
        Ok(sticky_score(key, treated, percent) > sticky_score(key, staged.others, 100.0 - percent))
    }

    fn choose(
        &self,
        choice: &Choice,
        target: &Target<'_>,
        reason: Reason,
    ) -> Result<Answer<'_>, TargetingKeyMissing> {
        let shares = match choice {
            Choice::One(variant) => return Ok(self.answer(Some(*variant), reason)),
            Choice::Split(shares) => shares,
        };
        let key = target.key.ok_or(TargetingKeyMissing)?;
        let positive = shares.iter().filter(|(_, share)| *share > 0.0);
        let scored = positive.map(|(variant, share)| {
            let hash = self.variants.get(*variant).map_or(0, |variant| variant.hash);
            (sticky_score(key, hash, *share), *variant)
        });
        let best = scored.max_by(|a, b| a.0.total_cmp(&b.0)).map(|(_, variant)| variant);
        Ok(self.answer(best, Reason::Split))
    }

    fn answer(&self, variant: Option<usize>, reason: Reason) -> Answer<'_> {
        let variant = variant.and_then(|variant| self.variants.get(variant));
        Answer {
            variant: variant.map(|variant| variant.name.as_str()),
            value: variant.map(|variant| &variant.value),
            reason,
        }
    }
}
