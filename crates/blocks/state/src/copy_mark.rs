//! [`CopyMark`]: a database's own record that it is the target of a move from the embedded store.
//!
//! ```text
//!   key = "||copied:" ++ name of the component          value = {"location": "db.internal:27017/shop (copy 5f0c9e2a)"}
//! ```
//!
//! An address does not identify a database: it has many spellings, and the database behind it can be emptied or replaced. So the notes
//! of a copy are kept under the location that the database itself names.

use crate::{
    AnyStore, ApplyError, StoredKey,
    encryption_mark::{put_json, read, rejects_the_key},
};
use outrigger_kernel::Deadline;
use serde_json::{Value, json};

/// The mark of one component.
#[derive(Debug)]
pub struct CopyMark<'a> {
    store: &'a AnyStore,
    key: String,
}

impl<'a> CopyMark<'a> {
    /// The mark of `component` in `store`. Nothing is read or written yet.
    #[must_use]
    pub fn new(store: &'a AnyStore, component: &str) -> Self {
        Self { store, key: StoredKey::CopyMark { component }.to_string() }
    }

    /// The location that it names. `None` if the store has no mark.
    ///
    /// # Errors
    /// If the store fails.
    pub async fn location(&self) -> Result<Option<String>, ApplyError> {
        let found = read(self.store, &self.key).await?;
        let value = found.and_then(|item| serde_json::from_slice::<Value>(&item.data).ok());
        Ok(value.and_then(|mark| mark["location"].as_str().map(str::to_owned)))
    }

    /// Returns `false` if the store does not take such a key.
    ///
    /// # Errors
    /// If the store fails.
    pub async fn set(&self, location: &str, deadline: Deadline) -> Result<bool, ApplyError> {
        let value = json!({ "location": location }).to_string();
        match put_json(self.store, &self.key, value, deadline).await {
            Err(error) if rejects_the_key(&error) => Ok(false),
            written => written.map(|()| true),
        }
    }
}
