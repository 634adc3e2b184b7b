//! [`Location`]: the bucket or folder of an archive, and the way to it.

use crate::client::Client;
use object_store::ObjectStore;
use std::sync::Arc;

#[derive(Clone)]
pub(crate) struct Location {
    /// As the user has given it, without a final slash.
    pub(crate) name: String,
    pub(crate) objects: Arc<dyn ObjectStore>,
    pub(crate) client: Client,
    /// Whether large uploads pause between their parts.
    pub(crate) is_paced: bool,
}
