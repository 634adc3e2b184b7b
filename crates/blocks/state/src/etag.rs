//! Etags are revisions in decimal: opaque to callers, and comparable without a lookup.
//!
//! A value that moves into a namespace is written again, and keeps its etag by noting the revision of the original.

use crate::tables::{ENTRIES, Entry};
use bytes::Bytes;
use outrigger_keyspace::{Corrupt, Record, Value};
use outrigger_server::ownership::StoredRow;

impl Entry {
    /// The revision in its etag, if its row was written at `stored_at`.
    pub(crate) fn revision(&self, stored_at: u64) -> u64 {
        if self.original_revision == 0 { stored_at } else { self.original_revision }
    }
}

/// The revision that a condition on the row `key` is compared with. The row may be one of another table.
pub(crate) fn revision_of(key: &[u8], value: &Value) -> u64 {
    if !key.starts_with(&ENTRIES.number().to_be_bytes()) {
        return value.revision;
    }
    ENTRIES
        .decode(value.bytes.clone())
        .map_or(value.revision, |entry| entry.revision(value.revision))
}

/// The value with which a copy of `row` has the same etag, if it has one.
pub(crate) fn pinned(row: &StoredRow<'_>, revision: u64) -> Result<Option<Bytes>, Corrupt> {
    if row.table != ENTRIES.number() {
        return Ok(None);
    }
    let mut entry = ENTRIES.decode(row.value.clone())?;
    entry.original_revision = entry.revision(revision);
    Ok(Some(entry.encode_record()))
}

/// The etag of a value written at `revision`.
pub(crate) fn of(revision: u64) -> String {
    revision.to_string()
}

/// The revision of an etag; `None` for any text that [`of`] never returns (signs, spaces, leading zeros).
pub(crate) fn parse(etag: &str) -> Option<u64> {
    let canonical =
        etag.bytes().all(|b| b.is_ascii_digit()) && (etag == "0" || !etag.starts_with('0'));
    canonical.then(|| etag.parse().ok()).flatten()
}

#[cfg(test)]
mod tests {
    use super::{of, parse};
    use proptest::prelude::*;

    #[test]
    fn rejects_non_canonical_etags() {
        for bad in
            ["", "+1", "-1", " 1", "1 ", "01", "0x1", "1.0", "W/\"1\"", "18446744073709551616"]
        {
            assert_eq!(parse(bad), None, "{bad:?}");
        }
    }

    proptest! {
        #[test]
        fn round_trip(revision: u64) {
            prop_assert_eq!(parse(&of(revision)), Some(revision));
        }

        #[test]
        fn every_parsed_etag_is_canonical(text in "[+0-9]{0,4}") {
            if let Some(revision) = parse(&text) {
                prop_assert_eq!(of(revision), text);
            }
        }
    }
}
