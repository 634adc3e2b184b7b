//! Which settings restrict or protect something, and the forms of their values. [`crate::protection`] enforces them.
//!
//! Each is one row of [`declared`].

pub(crate) mod declared;
pub(crate) mod items;
pub(crate) mod lists;

use crate::{
    codes,
    issue::{Issue, Origin},
    yaml::Position,
};
use items::Item;
use std::collections::BTreeMap;

/// The kind under which the settings of run files are declared.
pub(crate) const RUN_FILE: &str = "run file";

/// A setting that restricts or protects.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Setting {
    /// Its keys from the root of the document. `[]` stands for each item of a list, and `*` for any key. For a metadata entry of a
    /// component, this is the entry's name.
    pub(crate) path: &'static str,
    pub(crate) form: Form,
    /// A right value, in YAML. Messages, the reference and the tests use it.
    pub(crate) example: &'static str,
    /// Other names that people give it, which are too different to count as typos.
    pub(crate) mistaken_for: &'static [&'static str],
    pub(crate) empty: Empty,
    /// Whether what it does not name is open, so that a wrong name leaves a door open.
    pub(crate) denies: bool,
    pub(crate) refused_keys: RefusedKeys,
}

impl Setting {
    /// The last key of its path.
    pub(crate) fn key(&self) -> &'static str {
        self.path.rsplit('.').next().unwrap_or(self.path)
    }

    /// Whether a secret or variable that it refers to must not be empty.
    pub(crate) fn needs_referred_value(&self) -> bool {
        matches!(self.empty, Empty::Explicit | Empty::Never) || self.form == Form::One(Item::Secret)
    }

    /// The error for a value at `origin` that protects nothing.
    pub(crate) fn refusal(&self, origin: Origin, message: String) -> Issue {
        let key = self.key();
        let remedy = match self.form {
            Form::Section | Form::Sections if self.example.is_empty() => {
                format!(
                    "Indent its settings below {key}, or remove {key} if nothing is to be restricted."
                )
            }
            Form::One(Item::Secret) => {
                format!("Give {key} a value, a secretKeyRef or an envRef, beside its name.")
            }
            _ => format!(
                "Give {key} a value such as {}, or remove it if nothing is to be restricted.",
                self.example
            ),
        };
        Issue::error(codes::PROTECTION_VOID, origin, message).remedy(remedy)
    }
}

/// Which unknown keys are refused in a mapping, besides those that look like a declared setting.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum RefusedKeys {
    #[default]
    None,
    /// Those that resemble one of its known keys.
    Typos,
    All,
}

/// What the value of a setting is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    /// A mapping.
    Section,
    /// A list of mappings.
    Sections,
    One(Item),
    /// A list, in any of the spellings of [`lists`].
    List(Item),
    /// `app=topic,topic;app=topic`.
    TopicsByApp,
}

/// Which empty values a setting may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Empty {
    /// `[]` and `{}`, which somebody has written on purpose. A missing value is what a wrong indentation or a template leaves.
    Explicit,
    /// None: `[]` reads as "nothing is allowed", and would allow everything.
    Never,
    /// `""`, which is a common way to say "the default".
    Quoted,
    /// Any, since it is commonly left empty, and that opens nothing.
    Any,
}

/// What is known about the protections of the document that is being read.
#[derive(Debug, Default)]
pub(crate) struct Protections {
    /// The settings of its kind.
    pub(crate) settings: Vec<&'static Setting>,
    /// The metadata entries of its type, if it is a component.
    pub(crate) entries: Vec<&'static Setting>,
    /// The mappings that are in such a setting, or on the way to one.
    pub(crate) places: BTreeMap<Position, Place>,
    /// The items of the settings that are lists.
    pub(crate) lists: BTreeMap<Position, Vec<String>>,
}

impl Protections {
    /// The items of the protective list at `position`, if there is one.
    pub(crate) fn list_at(&self, position: Position) -> Option<&Vec<String>> {
        self.lists.get(&position)
    }
}

/// Where a mapping is.
#[derive(Clone, Debug, Default)]
pub(crate) struct Place {
    /// Its path in the notation of [`Setting::path`].
    pub(crate) path: String,
    pub(crate) refused_keys: RefusedKeys,
}
