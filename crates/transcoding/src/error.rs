//! Why a `.proto` file cannot be served, and why a parameter of a request cannot be used.

use prost_reflect::SetFieldError;
use std::{io, path::PathBuf};

/// Why a [`Transcoder`](crate::Transcoder) cannot be loaded. Its text names the file, and the line if there is one.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// The path cannot be followed.
    #[error("{}: {cause}", file.display())]
    Path {
        /// The main file.
        file: PathBuf,
        /// What the operating system says.
        cause: io::Error,
    },
    /// The path leads to no file.
    #[error("{}: there is no such file", .0.display())]
    NoFile(PathBuf),
    /// The compiler's own message, with the paths of the files filled in.
    #[error("{0}")]
    Compiler(String),
    /// A message declares itself the entry of a map.
    #[error("{}:{line}: write map<..> instead of map_entry", file.display())]
    MapEntry {
        /// The file with that message.
        file: PathBuf,
        /// Its line.
        line: i32,
    },
    /// The file declares nothing.
    #[error("{}: it is empty", .0.display())]
    Empty(PathBuf),
    /// The file declares no method.
    #[error("{}: it has no service with a method", .0.display())]
    NoMethod(PathBuf),
    /// The HTTP rule of a method is invalid.
    #[error("{}:{line}: google.api.http of {method}: {cause}", file.display())]
    Rule {
        /// The main file.
        file: PathBuf,
        /// The line of the method.
        line: i32,
        /// Its name.
        method: String,
        /// What is wrong with the rule.
        cause: RuleError,
    },
}

/// What is wrong with a `google.api.http` rule.
#[derive(Debug, thiserror::Error)]
pub enum RuleError {
    /// It names no HTTP method and path.
    #[error("it has no path")]
    NoPath,
    /// Its custom method is malformed.
    #[error("{0:?} is no HTTP method")]
    Method(String),
    /// Its path is relative.
    #[error("the path {0:?} does not begin with /")]
    RelativePath(String),
    /// A variable of its path is not a whole segment.
    #[error("the path {0:?} has text right after a variable")]
    TextAfterVariable(String),
    /// A segment of its path is malformed.
    #[error("the path {path:?} has {segment:?}, which is no name, *, ** or {{field}}")]
    Segment {
        /// The whole path.
        path: String,
        /// That segment.
        segment: String,
    },
    /// Its path would match in several ways.
    #[error("the path {0:?} has ** more than once")]
    SeveralWildcards(String),
    /// It names a field that does not exist.
    #[error("{message} has no field {field:?}")]
    NoField {
        /// The full name of the message.
        message: String,
        /// The field, as the rule has it.
        field: String,
    },
}

/// Why a variable of a path or a parameter of a query cannot be put into the request's message.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ParameterError {
    #[error("the query has more than {0} parameters")]
    TooMany(usize),
    #[error("the name of a parameter has more than {0} parts")]
    TooDeep(usize),
    #[error("a semicolon in a query must be written as %3B")]
    Semicolon,
    #[error("{0:?} is not percent-encoded UTF-8")]
    Encoding(String),
    #[error("it is given more than once")]
    Repeated,
    #[error("another field of the oneof {0} is set")]
    OneofIsSet(String),
    #[error("it is not a message")]
    NoMessage,
    #[error("it is not a map")]
    NoMap,
    #[error("a map is given as name[key]=value")]
    NoKey,
    #[error("{text:?} is no valid {kind:?}")]
    Value { text: String, kind: prost_reflect::Kind },
    #[error(transparent)]
    Field(Box<SetFieldError>),
    #[error("{name}: {cause}")]
    Of { name: String, cause: Box<Self> },
}

impl ParameterError {
    /// Says that it is about the parameter or field `name`.
    pub(crate) fn of(self, name: &str) -> Self {
        Self::Of { name: name.to_owned(), cause: Box::new(self) }
    }
}
