//! The budget of the fast path, and why that path may have no result.

use std::cell::Cell;

/// Bytes of a string that are read for one unit.
const BYTES_PER_UNIT: usize = 16;

/// Why the fast path has no result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unresolved {
    /// CEL's error value: a missing field, or a wrong type. It propagates through every operator, unless the other side
    /// of an `&&` is false, or that of an `||` true.
    Error,
    /// The `cel` crate has to evaluate it.
    NeedsCel,
}

pub(super) type Resolved<T> = Result<T, Unresolved>;

/// The remaining budget of a fast-path evaluation. When it is exhausted, the `cel` crate takes over, and its finer
/// metering decides whether the document is too expensive.
pub(super) struct Allowance(Cell<usize>);

impl Allowance {
    /// A node, an item of a list and [`BYTES_PER_UNIT`] bytes of a string cost one unit each: a millisecond or two in
    /// all.
    const UNITS: usize = 100_000;

    pub(super) fn new() -> Self {
        Self(Cell::new(Self::UNITS))
    }

    pub(super) fn take(&self, units: usize) -> Resolved<()> {
        self.0.set(self.0.get().checked_sub(units).ok_or(Unresolved::NeedsCel)?);
        Ok(())
    }

    pub(super) fn read(&self, text: &str) -> Resolved<()> {
        self.take(text.len() / BYTES_PER_UNIT)
    }
}
