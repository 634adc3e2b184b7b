//! [`SyntaxError`]: why a text is not YAML, and where.

use super::Position;
use crate::codes::Code;

/// A syntax error in the YAML text.
#[derive(Debug)]
pub(crate) struct SyntaxError {
    pub(crate) code: &'static Code,
    pub(crate) position: Position,
    pub(crate) message: String,
}
