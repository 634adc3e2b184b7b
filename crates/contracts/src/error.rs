//! Why a document cannot be used.

use crate::bounded;
use std::{io, path::PathBuf};

/// Why a document cannot be read, or two cannot be compared. Its text names the file and the place in it.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct DocumentError(Box<Cause>);

impl From<Cause> for DocumentError {
    fn from(cause: Cause) -> Self {
        Self(Box::new(cause))
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum Cause {
    // What is wrong with a file.
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error(transparent)]
    Yaml(Box<serde_saphyr::Error>),
    #[error("it is not a file")]
    NoFile,
    #[error("it is not UTF-8; save it so")]
    Encoding,
    #[error("it is empty")]
    Empty,
    #[error("a document has at most {mebibytes} MiB in {files} files")]
    TooLarge { mebibytes: u64, files: usize },
    #[error("it is Swagger 2; convert it to OpenAPI 3")]
    Swagger,
    #[error("its field `openapi` does not say 3.0, 3.1 or 3.2")]
    Version,

    // What is wrong with a reference.
    #[error("$ref {0} is not a relative path; nothing is fetched")]
    RemoteReference(String),
    #[error("$ref {0} must name a file beside the document")]
    ReferenceLeavesFolder(String),
    #[error("$ref {0} is not a JSON pointer to anything")]
    DanglingReference(String),
    #[error("more than {0} $ref follow each other, or they form a circle")]
    TooManyHops(usize),
    #[error("$dynamicRef is not supported")]
    DynamicReference,

    // What is wrong with an operation.
    #[error("over {0} operations, parameters and bodies in all")]
    TooManyEntries(usize),
    #[error("its servers have more than {0} base paths")]
    TooManyBases(usize),
    #[error("this is no HTTP method")]
    Method,
    #[error("a parameter needs `in` and `name`")]
    UnnamedParameter,
    #[error("the parameter {name} cannot be in {location}")]
    Location { name: String, location: String },

    // What is wrong with a schema.
    #[error("{}", bounded(format_args!("{key} checks nothing: write {keyword}, or x-{key} if it is an extension")))]
    Typo { key: String, keyword: String },
    #[error("{}", bounded(format_args!("{value} is not a schema")))]
    NoSchema { value: serde_json::Value },
    #[error("over {parts} schemas or {levels} levels apply to one value")]
    TooManyParts { parts: usize, levels: usize },
    /// The library for JSON Schema refuses it.
    #[error("{}", bounded(format_args!("{place}: {message}")))]
    Refused { place: String, message: String },
    #[error("the schemas of the documents are too many to compare")]
    TooManyToCompare,

    // Where that is.
    #[error("{}: {cause}", file.display())]
    InFile { file: PathBuf, cause: Box<Self> },
    #[error("{name}: {cause}")]
    InOperation { name: String, cause: Box<Self> },
    #[error("the schema of {name}: {cause}")]
    InSchema { name: String, cause: Box<Self> },
}

impl Cause {
    pub(crate) fn in_file(self, file: impl Into<PathBuf>) -> Self {
        Self::InFile { file: file.into(), cause: Box::new(self) }
    }

    /// Says that it is about an operation, or all operations of a path.
    pub(crate) fn in_operation(self, name: &str) -> Self {
        Self::InOperation { name: name.to_owned(), cause: Box::new(self) }
    }
}
