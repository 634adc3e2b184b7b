//! `outrigger schema`: registers, checks, shows and deletes the schemas of topics, given as plain files.

use crate::{
    Kind,
    api::{
        SchemaRefusal,
        http::{
            DeleteSchemaSubject, DeleteSchemaVersion, FindSchema, GetSchemaCompatibility,
            GetSchemaVersion, ListSchemaSubjects, ListSchemaVersions, RegisterSchema, TestSchema,
        },
        messages::{LevelQuery, SchemaBody, SchemaReference, SchemaVersion},
        refusal::NO_SUBJECT,
    },
};
use outrigger_command::{
    Context, Outcome,
    client::{ApiResponse, Client},
    failure::{Exit, Failure},
    output::{self, Column, OutputFormat},
    target::{ClientArgs, data},
};
use outrigger_resources::json::Json;
use outrigger_server::http::{Call, Operation, answer::Decode};
use serde_json::{Value, json};
use std::{path::Path, process::ExitCode};

/// Manage the schemas that the events of topics must match.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct SchemaArgs {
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
            let subject = file.subject()?;
            let request = SchemaBody { upcast, ..file.request(&client).await? };
            send(RegisterSchema::call(&client, [&subject]).json(&request), &file.file).await?;
            let finding = FindSchema::call(&client, [&subject]).json(&request);
            let SchemaVersion { version, id, .. } = send(finding, &subject).await?;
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
            let text = found.definition.schema.trim_end();
            output::done(client_args.output.format(), text, "subject", &Json::of(&found));
        }
        SchemaCommand::Delete { subject, version, client_args } => {
            let client = client_args.runtime.client(&context)?;
            let (message, versions) = if let Some(version) = version {
                let deleting = DeleteSchemaVersion::call(&client, [&subject, &version]);
                let one = json!(send(deleting, &subject).await?);
                (format!("version {one} of {subject} is gone"), json!([one]))
            } else {
                let all = send(DeleteSchemaSubject::call(&client, [&subject]), &subject).await?;
                (format!("{subject} is gone"), json!(all))
            };
            let done = json!({ "subject": subject, "versions": versions });
            output::done(client_args.output.format(), &message, "subject", &done);
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn check(file: &FileArgs, client: &Client, format: OutputFormat) -> Result<(), Failure> {
    let subject = file.subject()?;
    let request = file.request(client).await?;
    let response = TestSchema::call(client, [&subject, ""]).json(&request).response().await?;
    // A runtime of 0.2 answers so for a new subject.
    if !is_unknown_subject(&response) {
        let verdict = decode::<TestSchema>(response, &file.file)?;
        if !verdict.is_compatible {
            let what = format!("{} is not compatible with {subject}", file.file);
            let failure = Failure::new("OUTR-0021", Exit::Conflict, what);
            return Err(verdict.messages.into_iter().fold(failure, Failure::why));
        }
    }

    let versions = ListSchemaVersions::call(client, [&subject]).response().await?;
    let message = if is_unknown_subject(&versions) {
        format!("it is valid, and would be the first version of {subject}")
    } else {
        format!("it is compatible with {subject}")
    };
    output::done(format, &message, "subject", &json!({ "subject": subject, "compatible": true }));
    Ok(())
}

async fn list(client: &Client) -> Result<Vec<Value>, Failure> {
    let query = LevelQuery { default_to_global: Some(true).into() };
    let mut rows = Vec::new();
    for subject in send(ListSchemaSubjects::call(client, []), "schemas").await? {
        let SchemaVersion { version, id, definition, .. } =
            find(client, &subject, "latest").await?;
        let reading = GetSchemaCompatibility::call(client, [&subject]).query(&query);
        let level = send(reading, "schemas").await?.compatibility_level;
        rows.push(json!({
            "subject": subject, "schemaType": definition.schema_type, "version": version, "id": id,
            "compatibility": level,
        }));
    }
    Ok(rows)
}

/// A version of a subject, with its type also if that is Avro.
async fn find(client: &Client, subject: &str, version: &str) -> Result<SchemaVersion, Failure> {
    let mut found = send(GetSchemaVersion::call(client, [subject, version]), subject).await?;
    found.definition.schema_type.get_or_insert_with(|| Kind::Avro.name().to_owned());
    Ok(found)
}

/// Like [`Call::send`], with the registry's errors.
async fn send<O: Operation<Answer: Decode>>(
    call: Call<'_, O>,
    what: &str,
) -> Result<<O::Answer as Decode>::Value, Failure> {
    decode::<O>(call.response().await?, what)
}

/// Reads a response. The registry's errors have a form of their own, of which the message is shown.
fn decode<O: Operation<Answer: Decode>>(
    mut response: ApiResponse,
    what: &str,
) -> Result<<O::Answer as Decode>::Value, Failure> {
    let Some(refusal) = refusal(&response) else { return O::Answer::decode(response, what) };
    response.body = refusal.message.into();
    let failure = response.to_failure(what);
    Err(match refusal.error_code {
        NO_SUBJECT => failure
            .help("`outrigger schema list` shows the subjects; that of a topic is TOPIC-value"),
        _ => failure,
    })
}

fn refusal(response: &ApiResponse) -> Option<SchemaRefusal> {
    // Serde would also read a list of versions as a refusal.
    (!response.status.is_success()).then(|| serde_json::from_slice(&response.body).ok()).flatten()
}

fn is_unknown_subject(response: &ApiResponse) -> bool {
    refusal(response).is_some_and(|refusal| refusal.error_code == NO_SUBJECT)
}

impl FileArgs {
    /// The subject: by default `orders-value` for `orders.avsc`, `orders.schema.json` and `orders-value.proto`.
    fn subject(&self) -> Result<String, Failure> {
        let of_topic = self.topic.as_ref().map(|topic| format!("{topic}-value"));
        if let Some(subject) = self.subject.clone().or(of_topic) {
            return Ok(subject);
        }
        let stem = if self.file == "-" { None } else { Path::new(&self.file).file_stem() };
        let stem = stem.and_then(|stem| stem.to_str());
        let stem = stem.ok_or_else(|| self.unclear("topic").help("name it with --topic"))?;
        let stem = stem.strip_suffix(".schema").unwrap_or(stem);
        let is_subject = stem.ends_with("-value") || stem.ends_with("-key");
        Ok(if is_subject { stem.to_owned() } else { format!("{stem}-value") })
    }

    /// The body of a request with this schema.
    async fn request(&self, client: &Client) -> Result<SchemaBody<'static>, Failure> {
        let text = data(&format!("@{}", self.file))?;
        let text = String::from_utf8_lossy(&text);
        let kind = self.kind(&text)?;
        let mut references = Vec::new();
        for given in &self.references {
            let (name, place) = given.split_once('=').unwrap_or((given, given));
            let pinned = if given.contains('=') { place.rsplit_once('@') } else { None };
            let (subject, version) = pinned.unwrap_or((place, "latest"));
            let version = find(client, subject, version).await?.version;
            let name = name.to_owned();
            let subject = subject.to_owned();
            references.push(SchemaReference { name, subject, version });
        }

        Ok(SchemaBody {
            text: Some(text.into()),
            kind: Some(kind.name().to_owned()),
            references: Some(json!(references)),
            ..SchemaBody::default()
        })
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
