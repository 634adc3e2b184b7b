//! Settings that restrict or protect something. A mistake in one refuses its document, where others only get a warning.
//!
//! Each is one row of [`declared`], with the [`Form`](crate::protective::Form) of its value. The rest follows from the rows:
//!
//! | file | refuses |
//! |---|---|
//! | `values.rs` | a setting that is empty, or that YAML or a missing variable has altered |
//! | `../protective/items.rs` | a name, method or path that can never match |
//! | `keys.rs` | a key that is misspelt or misplaced |
//! | `entries.rs` | the same among the metadata entries of a component |
//! | `../skipped.rs` | a document that would be skipped although it has such a setting |
//!
//! [`enforce`] runs before the reader of a document. The reader needs to know nothing about protections: [`Fields`](crate::fields::Fields)
//! hands it the lists that were split here, and asks [`keys`] about each key that it has not read.

pub(crate) mod entries;
pub(crate) mod keys;
#[cfg(any(test, feature = "slips"))]
pub mod slips;
mod values;

use crate::{
    protective::{Protections, declared},
    report::Report,
    yaml::Node,
};

/// Checks the protective settings of `root`, a document of this kind, and prepares `report` for its reader.
pub(crate) fn enforce(report: &mut Report, kind: &str, root: &Node) {
    report.protections =
        Protections { settings: declared::fields_of(kind).collect(), ..Protections::default() };
    values::check_document(report, root);
    if kind == "Component" {
        entries::check(report, root);
    }
}
