//! JSON over HTTP to gRPC and back, as grpc-gateway does it, from a `.proto` file that is compiled at load.
//!
//! There is no network code here. [`Transcoder::call`] makes the gRPC request, the caller sends it, and hands the response
//! to the [`Call`].

mod body;
mod built_in;
mod call;
mod compile;
mod error;
mod imports;
mod json;
mod mask;
mod options;
mod parameters;
mod route;
mod status;
mod template;

pub use call::Call;
pub use error::{LoadError, RuleError};
pub use status::Status;

use http::Method;
use route::Route;
use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

/// The default for the size of a message in either direction, which is also that of gRPC's libraries.
pub const MESSAGE_MAX: usize = 4 << 20;

/// The methods of the services in one `.proto` file, by HTTP method and path.
#[derive(Debug)]
pub struct Transcoder {
    /// In the order of their precedence.
    routes: Vec<Arc<Route>>,
    files: Vec<PathBuf>,
    message_max: usize,
}

impl Transcoder {
    /// Compiles `proto`, with imports from its folder or the nearest one above that has them. An error names file and line.
    ///
    /// An import may be missing if none of its types are used.
    pub fn load(proto: &Path) -> Result<Self, LoadError> {
        Self::read(proto, imports::Search::Exact)
    }

    /// The same for a file whose author must not read this machine's files. An import is built in, or is the file beside `proto` that
    /// has the last part of its name.
    pub fn load_confined(proto: &Path) -> Result<Self, LoadError> {
        Self::read(proto, imports::Search::Beside)
    }

    fn read(proto: &Path, search: imports::Search) -> Result<Self, LoadError> {
        let (file, files) = compile::compile(proto, search)?;
        let mut routes: Vec<Arc<Route>> = Vec::new();
        for service in file.services() {
            for method in service.methods() {
                let bindings = Route::all_of(&method).map_err(|cause| LoadError::Rule {
                    file: proto.to_owned(),
                    line: compile::line_of(&file, method.path()).unwrap_or(1),
                    method: method.name().to_owned(),
                    cause,
                })?;
                routes.extend(bindings.into_iter().map(Arc::new));
            }
        }

        if routes.is_empty() {
            return Err(LoadError::NoMethod(proto.to_owned()));
        }

        // The last declaration wins, as in grpc-gateway, for which existing files are written. But a custom verb comes first, or
        // `/books/{id}` would take `7:archive` for an id.
        routes.reverse();
        routes.sort_by_key(|route| !route.template.has_verb());
        Ok(Self { routes, files, message_max: MESSAGE_MAX })
    }

    /// Replaces [`MESSAGE_MAX`].
    #[must_use]
    pub fn with_message_max(self, bytes: u32) -> Self {
        Self { message_max: bytes as usize, ..self }
    }

    /// The files that were read, as absolute paths with their links kept. Those that are built in are not among them.
    pub fn files(&self) -> &[PathBuf] {
        &self.files
    }

    /// Whether the gRPC method `name`, such as `shop.Orders/Get` in any case, is bound to `path`, or with `is_prefix` to a path under
    /// it. Without a `verb`, every HTTP method counts.
    #[must_use]
    pub fn serves(&self, name: &str, verb: Option<&str>, path: &str, is_prefix: bool) -> bool {
        let path = path.trim_start_matches('/');
        self.routes.iter().any(|candidate| {
            route::grpc_path(&candidate.method).trim_start_matches('/').eq_ignore_ascii_case(name)
                && candidate.verb.as_ref().zip(verb).is_none_or(|(own, verb)| own.as_str() == verb)
                && (candidate.template.capture(path).is_some()
                    || is_prefix && candidate.template.matches_under(path))
        })
    }

    /// The gRPC call for a request. Path and query are still percent-encoded, and the query has no `?`.
    pub fn call(
        &self,
        method: &Method,
        raw_path: &str,
        raw_query: &str,
        body: &[u8],
    ) -> Result<Call, Status> {
        let path = raw_path.strip_prefix('/').ok_or_else(|| Status::invalid("Bad Request"))?;
        let mut refusal = Status::new(status::NOT_FOUND, "Not Found");
        for route in &self.routes {
            let Some(variables) = route.template.capture(path) else { continue };
            if route.verb.as_ref().is_none_or(|verb| verb == method) {
                let request = route.request(&variables, raw_query, body, self.message_max)?;
                return Call::new(Arc::clone(route), &request, self.message_max);
            }
            refusal = Status::new(status::UNIMPLEMENTED, "Method Not Allowed");
        }
        Err(refusal)
    }
}
