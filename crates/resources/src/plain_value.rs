//! Reads YAML or JSON that is no resource, such as the text of a setting.

use crate::yaml;

/// Why a text has no value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PlainValueError {
    /// It has no document, or an empty one.
    #[error("it is empty")]
    Empty,
    /// Its first syntax error.
    #[error("{message} at {line}:{column}")]
    Syntax {
        /// What is wrong.
        message: String,
        /// The line, counted from 1.
        line: u32,
        /// The column, counted from 1.
        column: u32,
    },
}

/// Parses the first document of a YAML or JSON text into a value.
///
/// # Errors
/// See [`PlainValueError`].
pub fn plain_value(text: &str) -> Result<serde_json::Value, PlainValueError> {
    let document = yaml::documents(text, &mut |_, _| None).into_iter().next();
    let document = document.ok_or(PlainValueError::Empty)?;
    if let Some(error) = document.syntax_errors.first() {
        let yaml::Position { line, column } = error.position;
        return Err(PlainValueError::Syntax { message: error.message.clone(), line, column });
    }
    document.root.map(|root| root.to_json()).ok_or(PlainValueError::Empty)
}
