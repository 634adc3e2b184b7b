//! Reads one section of a configuration over the values that it has so far.

use crate::fields::{Fields, Report};

/// Reads a mapping if it is present, and reports its unknown fields.
pub(super) fn section(
    report: &mut Report,
    fields: &mut Fields<'_>,
    name: &'static str,
    read: impl FnOnce(&mut Report, &mut Fields<'_>),
) {
    if let Some(mut nested) = fields.object(report, name) {
        read(report, &mut nested);
        nested.finish(report);
    }
}

/// Overrides `field` if the file gives a value.
pub(super) fn set<T>(field: &mut Option<T>, value: Option<T>) {
    if value.is_some() {
        *field = value;
    }
}
