//! Where a check gets its instances: from a running app, which is only read, or from an export.

use super::args::CheckArgs;
use crate::{
    api::check::{GetWorkflowRecording, ListWorkflowPaths, PathsQuery},
    check::{
        Recording,
        paths::{Grouping, Paths, WorkflowPath},
    },
    command::workflow::conventions::{COMPONENT, what},
};
use http::StatusCode;
use outrigger_command::{
    Context,
    client::Client,
    failure::{Exit, Failure},
};
use outrigger_server::http::{
    Operation,
    answer::{Decode, Json},
};
use serde::Deserialize;
use std::{
    fmt::Display,
    fs::File,
    io::{self, BufRead, BufReader, Read},
    path::Path,
};

/// The longest line of an export.
const LINE_BYTES_MAX: u64 = 1 << 30;
const OPEN_STATUSES: [&str; 4] = ["PENDING", "RUNNING", "SUSPENDED", "STALLED"];

pub(super) struct Source<'a> {
    args: &'a CheckArgs,
    origin: Origin<'a>,
    app_id: Option<String>,
    is_exhausted: bool,
}

enum Origin<'a> {
    Runtime { client: Box<Client>, after: Option<String> },
    Export(Export<'a>),
}

struct Export<'a> {
    path: &'a Path,
    reader: Box<dyn BufRead>,
    line_number: usize,
}

/// What a check needs of a line of an export.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Exported {
    runtime_status: String,
    #[serde(default)]
    is_saga: bool,
    recording: Option<Recording>,
}

/// What an export has of an instance for a check. `None` for a saga, and for an instance that no code will replay.
pub(crate) async fn recording(client: &Client, id: &str) -> Result<Option<Recording>, Failure> {
    let response = GetWorkflowRecording::call(client, [COMPONENT, id]).response().await?;
    if response.status == StatusCode::NOT_FOUND {
        return Ok(None);
    }
    Json::<Recording>::decode(response, &what(id)).map(Some)
}

impl<'a> Source<'a> {
    pub(super) fn open(args: &'a CheckArgs, context: &Context) -> Result<Self, Failure> {
        let target = &args.client_args.runtime;
        let origin = match &args.from {
            Some(path) => Origin::Export(Export::open(path)?),
            None => Origin::Runtime { client: Box::new(target.client(context)?), after: None },
        };
        let app_id = target.app_id.as_deref().and_then(|name| name.rsplit('/').next());
        Ok(Self { args, origin, app_id: app_id.map(str::to_owned), is_exhausted: false })
    }

    pub(super) fn app_id(&self) -> Option<&str> {
        self.app_id.as_deref()
    }

    /// What the instances are of, for messages.
    pub(super) fn name(&self) -> String {
        let origin = match &self.origin {
            Origin::Runtime { .. } => format!("the app {}", self.app_id().unwrap_or_default()),
            Origin::Export(_) => "the export".to_owned(),
        };
        match &self.args.name {
            Some(name) => format!("the workflow {name} in {origin}"),
            None => origin,
        }
    }

    /// As many paths as fit into memory, which usually is all. `None` after the last.
    pub(super) async fn next_paths(&mut self) -> Result<Option<Vec<WorkflowPath>>, Failure> {
        if self.is_exhausted {
            return Ok(None);
        }

        let CheckArgs { name, every_instance, client_args, .. } = self.args;
        let mut paths =
            Paths::new(if *every_instance { Grouping::EveryInstance } else { Grouping::ByPath });
        while !self.is_exhausted && !paths.is_full() {
            self.is_exhausted = match &mut self.origin {
                Origin::Export(export) => !export.read_line(name.as_deref(), &mut paths)?,
                Origin::Runtime { client, after } => {
                    let query = PathsQuery {
                        name: name.clone().into(),
                        every_instance: Some(*every_instance).into(),
                        after: after.take().into(),
                        ..PathsQuery::default()
                    };

                    let client = client.within(client_args.runtime.port.timeout);
                    let call = ListWorkflowPaths::call(&client, []).query(&query);
                    let page = call.send("the open instances").await?;
                    for path in page.paths {
                        paths.merge(path).map_err(|error| Failure::internal(error.to_string()))?;
                    }
                    self.app_id = Some(page.app_id);
                    *after = page.next;
                    after.is_none()
                }
            };
        }
        Ok(Some(paths.take()))
    }
}

fn unreadable(place: impl Display, why: impl Display) -> Failure {
    let failure = Failure::new("OUTR-0001", Exit::Usage, "the export cannot be read");
    failure.at(place).why(why).help("write one with `outrigger workflow export > FILE`")
}

impl<'a> Export<'a> {
    fn open(path: &'a Path) -> Result<Self, Failure> {
        let reader: Box<dyn BufRead> = if path == Path::new("-") {
            Box::new(io::stdin().lock())
        } else {
            let file = File::open(path).map_err(|error| unreadable(path.display(), error))?;
            Box::new(BufReader::new(file))
        };
        Ok(Self { path, reader, line_number: 0 })
    }

    /// Adds the instance of the next line, if that is an open or failed one of the workflow `name`. Returns `false` at the end.
    fn read_line(&mut self, name: Option<&str>, paths: &mut Paths) -> Result<bool, Failure> {
        self.line_number += 1;
        let place = format!("{}:{}", self.path.display(), self.line_number);
        let mut line = String::new();
        let read = (&mut self.reader).take(LINE_BYTES_MAX).read_line(&mut line);
        if read.map_err(|error| unreadable(&place, error))? == 0 {
            return Ok(false);
        }
        let line = line.trim_start_matches('\u{feff}').trim();
        if line.is_empty() {
            return Ok(true);
        }

        let exported: Exported =
            serde_json::from_str(line).map_err(|error| unreadable(&place, error))?;
        let is_open = OPEN_STATUSES.contains(&exported.runtime_status.as_str());
        let may_be_retried =
            exported.recording.as_ref().is_some_and(|recording| recording.has_failed);
        if exported.is_saga || !(is_open || may_be_retried) {
            return Ok(true);
        }

        let why =
            "the instance has no recording, which only a runtime of release 0.5 or later exports";
        let recording = exported.recording.ok_or_else(|| unreadable(&place, why))?;
        if name.is_none_or(|name| name == recording.workflow_name) {
            paths.add(recording, 1).map_err(|error| unreadable(&place, error))?;
        }
        Ok(true)
    }
}
