//! [`Compiler`]: checks files with the code that pods run. A pod refuses its files as a whole, so one team's mistake must not get there.

use super::documents::{FILES_FOLDER, Files, digest_of, is_document};
use outrigger_calls::{OutboundClient, OutboundSettings};
use outrigger_gateway::Table;
use outrigger_kernel::World;
use outrigger_resources::{
    Body, Issue, Origin, Severity,
    gateway::{GatewayResource, Spec},
};
use outrigger_server::middleware::MiddlewareContext;
use std::{
    collections::BTreeMap,
    fs, io,
    net::{Ipv4Addr, SocketAddr},
    path::Path,
    sync::Arc,
};
use tempfile::TempDir;

/// Why a pod would refuse some files.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum Mistake {
    #[error("write openapi.file and grpcJson.proto as CONFIGMAP/KEY")]
    ForeignFile,
    /// The message of the loader, or of the gateway.
    #[error("{0}")]
    Refused(String),
}

/// Where a rule is.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place {
    /// The path of its document.
    pub(super) document: String,
    pub(super) index: usize,
}

/// An open rule that gets requests which another rule is meant to guard.
#[derive(Clone, Debug)]
pub(super) struct Bypass {
    pub(super) guarded: Place,
    pub(super) open: Place,
    pub(super) path: String,
}

type Verdict = Result<Vec<Bypass>, Mistake>;

/// Its verdict depends only on the files. It opens no port and makes no request.
pub(super) struct Compiler {
    context: MiddlewareContext,
    /// The verdicts of this plan and of the one before, by the digests of their documents.
    current: BTreeMap<String, Verdict>,
    earlier: BTreeMap<String, Verdict>,
    disk_error: Option<io::Error>,
}

impl Compiler {
    pub(super) fn new(world: &Arc<dyn World>) -> Self {
        let outbound = OutboundClient::new(OutboundSettings::default(), Arc::clone(world));
        Self {
            context: MiddlewareContext { world: Arc::clone(world), outbound },
            current: BTreeMap::new(),
            earlier: BTreeMap::new(),
            disk_error: None,
        }
    }

    pub(super) fn check(&mut self, files: &Files) -> Verdict {
        let digest = digest_of(files.iter().filter(|(path, _)| is_document(path)));
        let cached = self.earlier.remove(&digest).or_else(|| self.current.remove(&digest));
        let verdict = cached.unwrap_or_else(|| self.compile(files));
        self.current.insert(digest, verdict.clone());
        verdict
    }

    /// Forgets the verdicts that this plan has not needed. After an error, neither the plan nor this compiler must be used.
    pub(super) fn end_round(&mut self) -> io::Result<()> {
        self.earlier = std::mem::take(&mut self.current);
        self.disk_error.take().map_or(Ok(()), Err)
    }

    fn compile(&mut self, files: &Files) -> Verdict {
        let folder = write_referred(files).unwrap_or_else(|error| {
            self.disk_error = Some(error);
            None
        });
        let root = folder.as_ref().map_or(Path::new(""), TempDir::path);
        let documents = parse(root, files)?;
        let is_given =
            |named: &Path| files.keys().any(|file| is_referred(file) && root.join(file) == named);
        if !documents.iter().flat_map(GatewayResource::files).all(|file| is_given(file)) {
            return Err(Mistake::ForeignFile);
        }

        let documents = Vec::from_iter(&documents);
        let unused = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let table = Table::compile(&documents, unused, &self.context, None).map_err(|failure| {
            // The folder has a random name, with which the status would never settle.
            let message = failure.into_issue(&Origin::file(root)).message;
            Mistake::Refused(message.replace(&format!("{}/{FILES_FOLDER}/", root.display()), ""))
        })?;
        let bypasses = table.bypasses(&documents).into_iter().filter_map(|bypass| {
            Some(Bypass {
                guarded: place(&documents, &bypass.guarded)?,
                open: place(&documents, &bypass.open)?,
                path: bypass.path,
            })
        });
        Ok(bypasses.collect())
    }
}

/// Reads the documents among `files` as if they were in `root`.
pub(super) fn parse(root: &Path, files: &Files) -> Result<Vec<GatewayResource>, Mistake> {
    let mut documents = Vec::new();
    for (path, content) in files.iter().filter(|(path, _)| is_document(path)) {
        let (resources, issues) = outrigger_resources::parse(&root.join(path), content);
        refuse_errors(&issues)?;
        for resource in resources {
            let Body::Gateway(document) = resource.body else { continue };
            if let Err(issues) = &document.spec {
                refuse_errors(issues)?;
            }
            documents.push(*document);
        }
    }
    Ok(documents)
}

fn refuse_errors(issues: &[Issue]) -> Result<(), Mistake> {
    let error = issues.iter().find(|issue| issue.severity == Severity::Error);
    error.map_or(Ok(()), |issue| Err(Mistake::Refused(issue.message.clone())))
}

fn is_referred(path: &str) -> bool {
    Path::new(path).starts_with(FILES_FOLDER)
}

/// OpenAPI documents and `.proto` files are read from a disk. Keys of certificates never get there.
fn write_referred(files: &Files) -> io::Result<Option<TempDir>> {
    if !files.keys().any(|file| is_referred(file)) {
        return Ok(None);
    }
    let folder = tempfile::tempdir()?;
    for (path, content) in files.iter().filter(|(path, _)| is_referred(path)) {
        let path = folder.path().join(path);
        fs::create_dir_all(path.parent().unwrap_or(folder.path()))?;
        fs::write(path, content)?;
    }
    Ok(Some(folder))
}

fn place(documents: &[&GatewayResource], rule: &Origin) -> Option<Place> {
    let document = documents.iter().find(|document| document.origin.file == rule.file)?;
    let Ok(Spec::Route(route)) = &document.spec else { return None };
    let index = route.rules.iter().position(|candidate| candidate.origin == *rule)?;
    Some(Place { document: rule.file.file_name()?.to_str()?.to_owned(), index })
}
