//! `outrigger schema`: registers, checks, shows and deletes the schemas of topics, given as plain files.

use super::{
    Context, Outcome,
    output::{self, Column, OutputFormat},
    target::{ClientArgs, data},
};
use crate::{
    client::{ApiResponse, Client, segment},
    failure::{Exit, Failure},
};
use http::Method;
use outrigger_schemas::Kind;
use serde_json::{Value, json};
use std::{path::Path, process::ExitCode};

const REGISTRY: &str = "/v1.0-alpha1/schema-registry";
/// The registry's `error_code` for a subject without versions.
const NO_SUBJECT: u64 = 40401;

/// Manage the schemas that the events of topics must match.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct SchemaArgs {
    #[command(subcommand)]
    subcommand: SchemaCommand,
}

#[derive(Clone, Debug, clap::Subcommand)]
enum SchemaCommand {
    /// Register a file as the next version of a subject.
    Add {
        #[command(flatten)]
        file: FileArgs,
        /// A CEL expression over `data` that converts payloads of the previous version.
        #[arg(long, value_name = "EXPRESSION")]
        upcast: Option<String>,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Check that a file is compatible with the versions of a subject, without registering it.
    Check {
        #[command(flatten)]
        file: FileArgs,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Print the subjects, each with its newest version.
    List(ClientArgs),
    /// Print a schema.
    Show {
        /// The subject: TOPIC-value for a topic.
        subject: String,
        /// The version.
        #[arg(default_value = "latest")]
        version: String,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Delete a subject, or one of its versions.
    Delete {
        /// The subject: TOPIC-value for a topic.
        subject: String,
        /// Only this version: a number, or `latest`.
        version: Option<String>,
        #[command(flatten)]
        client_args: ClientArgs,
    },
}

/// A schema file, and where it belongs.
#[derive(Clone, Debug, clap::Args)]
struct FileArgs {
    /// A file in Avro, JSON Schema or Protobuf; `-` for stdin.
    file: String,
    /// The topic whose events it describes [default: the file's name, without its ending].
    #[arg(long, value_name = "TOPIC")]
    topic: Option<String>,
    /// The subject, in place of TOPIC-value.
    #[arg(long, value_name = "SUBJECT", conflicts_with = "topic")]
    subject: Option<String>,
    /// avro, json or protobuf [default: by the file's ending and content].
    #[arg(long = "type", value_name = "TYPE", value_parser = Kind::named)]
    kind: Option<Kind>,
    /// A schema that it refers to as NAME [default: the subject NAME, and its newest version]. May be repeated.
    #[arg(long = "reference", value_name = "NAME[=SUBJECT[@VERSION]]")]
    references: Vec<String>,
}

const SUBJECTS: [Column; 5] = [
    Column("SUBJECT", "subject"),
    Column("TYPE", "schemaType"),
    Column("VERSION", "version"),
    Column("ID", "id"),
    Column("COMPATIBILITY", "compatibility"),
];

pub(super) async fn run(args: SchemaArgs, context: Context) -> Outcome {
    match args.subcommand {
        SchemaCommand::Add { file, upcast, client_args } => {
            let client = client_args.runtime.client(&context)?;
            let (subject, mut request) = (file.subject()?, file.request(&client).await?);
            request["upcast"] = upcast.into();
            let (path, request) = (subject_path(&subject), request.to_string());
            let versions = format!("{path}/versions");
            answer(client.send(Method::POST, &versions, &[], request.clone()).await?, &file.file)?;
            let found = answer(client.send(Method::POST, &path, &[], request).await?, &subject)?;
            let (version, id) = (&found["version"], &found["id"]);
            let message = format!("{subject} has it as version {version}, with the id {id}");
            let done = json!({ "subject": subject, "version": version, "id": id });
            output::done(client_args.output.format(), &message, "subject", &done);
        }
        SchemaCommand::Check { file, client_args } => {
            check(&file, &client_args.runtime.client(&context)?, client_args.output.format())
                .await?;
        }
        SchemaCommand::List(client_args) => {
            let subjects = list(&client_args.runtime.client(&context)?).await?;
            output::rows(client_args.output.format(), &SUBJECTS, &subjects);
        }
        SchemaCommand::Show { subject, version, client_args } => {
            let found = find(&client_args.runtime.client(&context)?, &subject, &version).await?;
            let text = found["schema"].as_str().unwrap_or_default().trim_end();
            output::done(client_args.output.format(), text, "subject", &found);
        }
        SchemaCommand::Delete { subject, version, client_args } => {
            let only = version.map(|version| format!("/versions/{}", segment(&version)));
            let path = subject_path(&subject) + &only.unwrap_or_default();
            let client = client_args.runtime.client(&context)?;
            let gone = answer(client.send(Method::DELETE, &path, &[], "").await?, &subject)?;
            let (message, versions) = match gone {
                Value::Array(_) => (format!("{subject} is gone"), gone),
                one => (format!("version {one} of {subject} is gone"), json!([one])),
            };
            let done = json!({ "subject": subject, "versions": versions });
            output::done(client_args.output.format(), &message, "subject", &done);
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn check(file: &FileArgs, client: &Client, format: OutputFormat) -> Result<(), Failure> {
    let (subject, request) = (file.subject()?, file.request(client).await?.to_string());
    let path = format!("{REGISTRY}/compatibility/subjects/{}/versions", segment(&subject));
    let response = client.send(Method::POST, &path, &[], request).await?;
    // An older runtime answers so for a new subject.
    if body(&response)["error_code"] != NO_SUBJECT {
        let verdict = answer(response, &file.file)?;
        if verdict["is_compatible"] != true {
            let what = format!("{} is not compatible with {subject}", file.file);
            let reasons = output::items(&verdict["messages"]).iter().map(output::cell);
            return Err(reasons.fold(Failure::new("OUTR-0021", Exit::Conflict, what), Failure::why));
        }
    }
    let path = format!("{}/versions", subject_path(&subject));
    let versions = client.send(Method::GET, &path, &[], "").await?;
    let message = if body(&versions)["error_code"] == NO_SUBJECT {
        format!("it is valid, and would be the first version of {subject}")
    } else {
        format!("it is compatible with {subject}")
    };
    output::done(format, &message, "subject", &json!({ "subject": subject, "compatible": true }));
    Ok(())
}

async fn list(client: &Client) -> Result<Vec<Value>, Failure> {
    let get = async |path: String| {
        answer(client.send(Method::GET, &format!("{REGISTRY}/{path}"), &[], "").await?, "schemas")
    };
    let (subjects, mut rows) = (get("subjects".to_owned()).await?, Vec::new());
    for subject in output::items(&subjects).iter().filter_map(Value::as_str) {
        let newest = find(client, subject, "latest").await?;
        let level = get(format!("config/{}?defaultToGlobal=true", segment(subject))).await?;
        rows.push(json!({
            "subject": subject, "schemaType": newest["schemaType"], "version": newest["version"], "id": newest["id"],
            "compatibility": level["compatibilityLevel"],
        }));
    }
    Ok(rows)
}

/// A version of a subject, with its type also if that is Avro.
async fn find(client: &Client, subject: &str, version: &str) -> Result<Value, Failure> {
    let path = format!("{}/versions/{}", subject_path(subject), segment(version));
    let mut found = answer(client.send(Method::GET, &path, &[], "").await?, subject)?;
    if let Some(members) = found.as_object_mut() {
        members.entry("schemaType").or_insert(Kind::Avro.name().into());
    }
    Ok(found)
}

fn subject_path(subject: &str) -> String {
    format!("{REGISTRY}/subjects/{}", segment(subject))
}

fn body(response: &ApiResponse) -> Value {
    serde_json::from_slice(&response.body).unwrap_or_default()
}

/// The JSON of a successful response. The registry's errors have a form of their own, of which the message is shown.
fn answer(mut response: ApiResponse, what: &str) -> Result<Value, Failure> {
    let refusal = body(&response);
    let Some(code) = refusal["error_code"].as_u64() else { return response.json(what) };
    response.body = output::cell(&refusal["message"]).into();
    let failure = response.to_failure(what);
    Err(match code {
        NO_SUBJECT => failure
            .help("`outrigger schema list` shows the subjects; that of a topic is TOPIC-value"),
        _ => failure,
    })
}

impl FileArgs {
    /// The subject: by default `orders-value` for `orders.avsc`, `orders.schema.json` and `orders-value.proto`.
    fn subject(&self) -> Result<String, Failure> {
        let of_topic = self.topic.as_ref().map(|topic| format!("{topic}-value"));
        if let Some(subject) = self.subject.clone().or(of_topic) {
            return Ok(subject);
        }
        let stem = Path::new(&self.file).file_stem().filter(|_| self.file != "-");
        let stem = stem.and_then(|stem| stem.to_str());
        let stem = stem.ok_or_else(|| self.unclear("topic").help("name it with --topic"))?;
        let stem = stem.strip_suffix(".schema").unwrap_or(stem);
        let is_subject = stem.ends_with("-value") || stem.ends_with("-key");
        Ok(if is_subject { stem.to_owned() } else { format!("{stem}-value") })
    }

    /// The body of a request with this schema.
    async fn request(&self, client: &Client) -> Result<Value, Failure> {
        let text = data(&format!("@{}", self.file))?;
        let text = String::from_utf8_lossy(&text);
        let kind = self.kind(&text)?;
        let mut references = Vec::new();
        for given in &self.references {
            let (name, place) = given.split_once('=').unwrap_or((given, given));
            let pinned = place.rsplit_once('@').filter(|_| given.contains('='));
            let (subject, version) = pinned.unwrap_or((place, "latest"));
            let found = find(client, subject, version).await?;
            references
                .push(json!({ "name": name, "subject": subject, "version": found["version"] }));
        }
        Ok(json!({ "schemaType": kind.name(), "schema": text, "references": references }))
    }

    fn kind(&self, text: &str) -> Result<Kind, Failure> {
        let name = self.file.to_ascii_lowercase();
        let endings =
            [(".avsc", Kind::Avro), (".proto", Kind::Protobuf), (".schema.json", Kind::Json)];
        let by_ending = endings.into_iter().find(|(ending, _)| name.ends_with(ending));
        let kind = self.kind.or(by_ending.map(|(_, kind)| kind)).or_else(|| Kind::of(text));
        kind.ok_or_else(|| match serde_json::from_str::<Value>(text) {
            Ok(_) => self.unclear("language").help("name it with --type avro or --type json"),
            Err(error) => {
                let what = "the file is neither JSON nor Protobuf";
                Failure::new("OUTR-0001", Exit::Usage, what).at(&self.file).why(error)
            }
        })
    }

    fn unclear(&self, what: &str) -> Failure {
        let what = format!("the {what} of the schema is not clear");
        Failure::new("OUTR-0001", Exit::Usage, what).at(&self.file)
    }
}
