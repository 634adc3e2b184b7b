//! Checks requests against a document.

mod body;
mod parameters;
mod patterns;
mod routes;
mod values;

pub use body::BodyRule;

use crate::{
    DocumentError, bounded,
    document::{self, Operation},
    files::Files,
    schemas::{Purpose, Schemas},
};
use http::{HeaderMap, Method, StatusCode};
use std::{
    fmt,
    path::{Path, PathBuf},
};

/// What an OpenAPI document asks of requests.
pub struct Contract {
    operations: Vec<Operation>,
    routes: routes::Routes,
    values: values::Values,
    files: Vec<PathBuf>,
}

/// Why a request does not meet a [`Contract`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// 400, 404, 405 or 415.
    pub status: StatusCode,
    /// Such as `query.limit` or `body.items[2].count`; at most 300 characters.
    pub place: String,
    /// At most 300 characters. It can quote names from the request, but no values.
    pub message: String,
    /// With 405, the methods for the header `Allow`.
    pub allowed: Vec<Method>,
}

impl Contract {
    /// Reads a document in YAML or JSON. It blocks, for a large document noticeably.
    ///
    /// # Errors
    /// The file, and what is wrong with it.
    pub fn load(path: &Path) -> Result<Self, DocumentError> {
        Self::read(path, Files::default())
    }

    /// The same for a document whose author must not read this machine's files. It can refer only to the files beside it.
    ///
    /// # Errors
    /// The file, and what is wrong with it.
    pub fn load_confined(path: &Path) -> Result<Self, DocumentError> {
        Self::read(path, Files::confined())
    }

    fn read(path: &Path, files: Files) -> Result<Self, DocumentError> {
        let mut schemas = Schemas::default();
        let operations = document::read(&files, path, &mut schemas, Purpose::Check)?;
        let values = values::Values::new(schemas).map_err(|cause| cause.in_file(path))?;
        Ok(Self {
            routes: routes::Routes::new(&operations),
            operations,
            values,
            files: files.into_names(),
        })
    }

    /// The files that were read, by the paths that named them. Links are kept, as a mounted ConfigMap changes by them.
    #[must_use]
    pub fn files(&self) -> &[PathBuf] {
        &self.files
    }

    /// Checks all of a request but its body. `path` and `query`, which is without its `?`, are still percent-encoded.
    ///
    /// # Errors
    /// The first violation.
    pub fn check(
        &self,
        method: &Method,
        path: &str,
        query: Option<&str>,
        headers: &HeaderMap,
    ) -> Result<BodyRule<'_>, Violation> {
        let (index, variables) = self.routes.find(method, path)?;
        let request = &self.operations[index].request;
        let sent = parameters::Sent::new(variables, query.unwrap_or_default(), headers);
        request.parameters.iter().try_for_each(|parameter| sent.check(parameter, &self.values))?;
        BodyRule::new(request, headers, &self.values)
    }
}

impl fmt::Debug for Contract {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Contract of {} operations", self.operations.len())
    }
}

impl Violation {
    fn new(status: StatusCode, place: &str, message: impl fmt::Display) -> Self {
        Self { status, place: bounded(place), message: bounded(message), allowed: Vec::new() }
    }

    fn bad(place: &str, message: impl fmt::Display) -> Self {
        Self::new(StatusCode::BAD_REQUEST, place, message)
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.place, self.message)
    }
}

impl std::error::Error for Violation {}
