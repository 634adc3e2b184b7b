//! `outrigger actor`.

use crate::api::{
    http::{GetActorState, InvokeActor},
    messages::{ReminderSelection, StateSelection},
    operator::{ListActorReminders, ListActorState, ListActorTypes, ListActors},
};
use outrigger_command::{
    Commands, Context, Outcome,
    output::{self, Column},
    target::{ClientArgs, TargetArgs, content_type, data},
};
use outrigger_server::http::Operation;
use std::process::ExitCode;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// See and call actors.
    #[command(subcommand)]
    Actor(ActorCommand),
}

#[derive(Debug, clap::Subcommand)]
pub(crate) enum ActorCommand {
    /// Print the types and their hosts, or the active actors of one type.
    List {
        /// The type.
        #[arg(value_name = "TYPE")]
        actor_type: Option<String>,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Call a method, and print what it returns.
    Call {
        /// The actor's type.
        #[arg(value_name = "TYPE")]
        actor_type: String,
        /// Its id.
        id: String,
        /// The method.
        method: String,
        /// The argument: JSON, `@file` or `-`.
        #[arg(long, short)]
        data: Option<String>,
        #[command(flatten)]
        runtime: TargetArgs,
    },
    /// Print the state of an actor. Name the app that hosts it with --app-id.
    State {
        /// The actor's type.
        #[arg(value_name = "TYPE")]
        actor_type: String,
        /// Its id.
        id: String,
        /// Print only the value of this key.
        key: Option<String>,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Print the reminders of a type or of one actor, with the next time and last failure of each.
    Reminders {
        /// The type.
        #[arg(value_name = "TYPE")]
        actor_type: String,
        /// The id of an actor.
        id: Option<String>,
        #[command(flatten)]
        client_args: ClientArgs,
    },
}

const HOSTS: [Column; 5] = [
    Column("TYPE", "type"),
    Column("APP", "app"),
    Column("HOST", "host"),
    Column("SLOTS", "slots"),
    Column("ACTIVE", "active"),
];
const ACTORS: [Column; 6] = [
    Column("ID", "id"),
    Column("HOST", "host"),
    Column("TURN", "turn"),
    Column("SECONDS", "seconds"),
    Column("WAITING", "waiting"),
    Column("TIMERS", "timers"),
];
const STATE: [Column; 2] = [Column("KEY", "key"), Column("VALUE", "value")];
const REMINDERS: [Column; 5] = [
    Column("ID", "actorID"),
    Column("REMINDER", "name"),
    Column("NEXT", "nextTime"),
    Column("PERIOD", "period"),
    Column("LAST FAILURE", "lastFailure"),
];

impl Commands for Command {
    async fn run(self, context: Context) -> Outcome {
        let Self::Actor(command) = self;
        match command {
            ActorCommand::List { actor_type: None, client_args } => {
                let listed = ListActorTypes::call(&client_args.runtime.client(&context)?, [])
                    .send("actors")
                    .await?;
                output::rows(client_args.output.format(), &HOSTS, &listed.hosts);
            }
            ActorCommand::List { actor_type: Some(actor_type), client_args } => {
                let client = client_args.runtime.client(&context)?;
                let listed = ListActors::call(&client, [&actor_type]).send("actors").await?;
                output::rows(client_args.output.format(), &ACTORS, &listed.actors);
                listed
                    .unanswered
                    .iter()
                    .for_each(|host| output::note(&format!("The host {host} has not answered.")));
                if listed.active > listed.actors.len() {
                    output::note(&format!(
                        "These are {} of {} actors.",
                        listed.actors.len(),
                        listed.active
                    ));
                }
            }
            ActorCommand::Call { actor_type, id, method, data: given, runtime } => {
                let client = runtime.client(&context)?;
                let body = given.as_deref().map(data).transpose()?.unwrap_or_default();
                let call = InvokeActor::call(&client, [&actor_type, &id, &method]);
                let call = if body.is_empty() {
                    call
                } else {
                    call.header("content-type", content_type(&body))
                };
                let response = call.content(body).response().await?;
                let has_failed = response.headers.contains_key(crate::api::ERROR_HEADER);
                output::raw(&response.success(&format!("actor {actor_type}/{id}"))?);
                return Ok(if has_failed { ExitCode::FAILURE } else { ExitCode::SUCCESS });
            }
            ActorCommand::State { actor_type, id, key, client_args } => {
                return state([&actor_type, &id], key, &client_args, &context).await;
            }
            ActorCommand::Reminders { actor_type, id, client_args } => {
                let client = client_args.runtime.client(&context)?;
                let mut reminders = Vec::new();
                let mut after = None;
                loop {
                    let query = ReminderSelection { id: id.clone().into(), after: after.into() };
                    let page = ListActorReminders::call(&client, [&actor_type])
                        .query(&query)
                        .send("reminders")
                        .await?;
                    reminders.extend(page.reminders);
                    let Some(next) = page.next else { break };
                    after = Some(next);
                }
                output::rows(client_args.output.format(), &REMINDERS, &reminders);
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}

async fn state(
    [actor_type, id]: [&str; 2],
    key: Option<String>,
    client_args: &ClientArgs,
    context: &Context,
) -> Outcome {
    let client = client_args.runtime.client(context)?;
    let mut entries = Vec::new();
    let mut after = None;

    if let Some(key) = key {
        let Some(value) =
            GetActorState::call(&client, [actor_type, id, &key]).send("actor state").await?
        else {
            output::note(&format!("The actor has no key {key:?} in the store of this app."));
            return Ok(ExitCode::FAILURE);
        };
        output::raw(&value);
        return Ok(ExitCode::SUCCESS);
    }

    loop {
        let page = ListActorState::call(&client, [actor_type, id])
            .query(&StateSelection { after: after.into() })
            .send("actor state")
            .await?;
        entries.extend(page.entries);
        let Some(next) = page.next else { break };
        after = Some(next);
    }
    output::rows(client_args.output.format(), &STATE, &entries);
    Ok(ExitCode::SUCCESS)
}
