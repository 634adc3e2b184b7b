//! What a read or a listing returns, from any store.

use bytes::Bytes;
use outrigger_kernel::{Wall, logical::HybridStamp};

/// A value that was read, with its metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Item {
    /// The bytes as written.
    pub data: Bytes,
    /// Their content type.
    pub content_type: Option<String>,
    /// Identifies this version of the value; pass it back to make a change conditional.
    pub etag: String,
    /// When the key becomes absent; `None` for never.
    pub expires_at: Option<Wall>,
    /// When it was written, by the hybrid clock of the process that wrote it: greater than that of everything it had read.
    pub stamp: HybridStamp,
}

/// A page of entries in key order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listing {
    /// The entries. A page can hold fewer than asked for, or none, and still have a successor.
    pub entries: Vec<Listed>,
    /// The value to pass as `after` for the next page; `None` on the last page.
    pub next: Option<String>,
}

/// A key and its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    /// The physical key.
    pub key: String,
    /// Its value.
    pub item: Item,
}
