//! Settings that restrict or protect something. A mistake in one refuses its document, where others only get a warning.
//!
//! Each is one row of [`declared`], with the [`Form`] of its value. The rest follows from the rows:
//!
//! | file | refuses |
//! |---|---|
//! | `values.rs` | a setting that is empty, or that YAML or a missing variable has altered |
//! | `items.rs` | a name, method or path that can never match |
//! | `keys.rs` | a key that is misspelt or misplaced |
//! | `entries.rs` | the same among the metadata entries of a component |
//! | `skipped.rs` | a document that would be skipped although it has such a setting |
//!
//! [`enforce`] runs before the reader of a document. The reader needs to know nothing about protections: [`Fields`](crate::fields::Fields)
//! hands it the lists that were split here, and asks [`keys`] about each key that it has not read.

pub(crate) mod declared;
pub(crate) mod entries;
mod items;
pub(crate) mod keys;
pub(crate) mod lists;
pub(crate) mod skipped;
#[cfg(any(test, feature = "slips"))]
pub mod slips;
mod values;

pub(crate) use items::Item;

use crate::{
    codes,
    issue::{Issue, Origin},
    report::Report,
    yaml::{Node, Position},
};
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

/// What is known about the protections of the document that is being read.
#[derive(Debug, Default)]
pub(crate) struct Protections {
    /// The settings of its kind.
    settings: Vec<&'static Setting>,
    /// The metadata entries of its type, if it is a component.
    entries: Vec<&'static Setting>,
    /// The mappings that are in such a setting, or on the way to one.
    places: BTreeMap<Position, Place>,
    /// The items of the settings that are lists.
    lists: BTreeMap<Position, Vec<String>>,
}

/// Where a mapping is.
#[derive(Clone, Debug, Default)]
struct Place {
    /// Its path in the notation of [`Setting::path`].
    path: String,
    refused_keys: RefusedKeys,
}

impl Protections {
    /// The items of the protective list at `position`, if there is one.
    pub(crate) fn list_at(&self, position: Position) -> Option<&Vec<String>> {
        self.lists.get(&position)
    }
}

/// Checks the protective settings of `root`, a document of this kind, and prepares `report` for its reader.
pub(crate) fn enforce(report: &mut Report, kind: &str, root: &Node) {
    report.protections =
        Protections { settings: declared::fields_of(kind).collect(), ..Protections::default() };
    values::check_document(report, root);
    if kind == "Component" {
        entries::check(report, root);
    }
}
