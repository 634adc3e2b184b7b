//! `outrigger host`: the tokens of named hosts, of a cluster or of one host's store.

use super::store::{CommonArgs, DataArgs, audit, store_failed};
use outrigger_command::{
    Context, Outcome,
    failure::{Exit, Failure},
    output::{self, Column},
};
use outrigger_credentials::apps::source_failed;
use outrigger_identity::{AuthorityError, HOST_TTL, HostCredential, HostEntry, HostList};
use outrigger_kernel::{Wall, World};
use outrigger_keyspace::Space;
use outrigger_namespaces::catalog;
use outrigger_resources::spellings;
use serde_json::{Value, json};
use std::{process::ExitCode, time::Duration};

/// List and revoke the tokens with which named hosts use this store.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct HostArgs {
    #[command(subcommand)]
    subcommand: HostCommand,
}

#[derive(Clone, Debug, clap::Subcommand)]
enum HostCommand {
    /// List the tokens made with --host, until a week after their expiry.
    List(CommonArgs),
    /// Revoke the tokens of a host, and close its connections.
    Revoke {
        /// The name of the host.
        #[arg(required_unless_present = "unnamed")]
        name: Option<String>,
        /// Revoke all tokens that `outrigger ca token --store` made without --host, and require --host from now on.
        #[arg(long, conflicts_with_all = ["name", "id"])]
        unnamed: bool,
        /// Only the token with this id, as after replacing it.
        #[arg(long, value_name = "ID", value_parser = |text: &str| u64::from_str_radix(text, 16))]
        id: Option<u64>,
        #[command(flatten)]
        common: CommonArgs,
    },
}

/// The host that a token is made for.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct NamedHostArgs {
    /// Make the token for one host without data; it expires, and `outrigger host revoke NAME` takes it back.
    #[arg(long, value_name = "NAME")]
    pub(super) host: Option<String>,
    /// How long that host may use the store, from 10s to 3650d.
    #[arg(long, value_name = "TIME", default_value = "90d", requires = "host", value_parser = ttl)]
    pub(super) ttl: Duration,
}

/// The name of the tokens of `host`, which are bound to `namespace` if that is given.
pub(super) async fn token_name(
    store: &Space,
    host: &str,
    namespace: Option<&str>,
) -> Result<String, Failure> {
    let name = namespace.map_or_else(
        || host.to_owned(),
        |namespace| HostCredential::bound_name(host, namespace.trim()),
    );
    // The name may have been given in that form.
    if let Some(bound) = HostCredential::namespace_in(&name) {
        catalog::get(store, bound).await.map_err(store_failed)?.own_range(bound)?;
    }
    Ok(name)
}

/// Why an argument is no lifetime of a credential.
#[derive(Debug, thiserror::Error)]
enum TtlError {
    #[error(transparent)]
    Misspelt(#[from] spellings::Misspelt),
    #[error("it must be between 10s and 3650d")]
    OutOfRange,
}

fn ttl(text: &str) -> Result<Duration, TtlError> {
    let ttl = spellings::duration(text)?;
    let is_allowed = (HOST_TTL.0..=HOST_TTL.1).contains(&ttl);
    if is_allowed { Ok(ttl) } else { Err(TtlError::OutOfRange) }
}

const COLUMNS: [Column; 4] = [
    Column("HOST", "host"),
    Column("ID", "id"),
    Column("STATE", "state"),
    Column("EXPIRES", "expires"),
];

pub(super) async fn run(HostArgs { subcommand }: HostArgs, context: Context) -> Outcome {
    let (HostCommand::List(common) | HostCommand::Revoke { common, .. }) = &subcommand;
    let action = matches!(subcommand, HostCommand::Revoke { .. }).then_some("RevokeHost");
    let entries = with_list(&common.data, &context, action, async |list| match &subcommand {
        HostCommand::List(_) => list.all().await,
        HostCommand::Revoke { name: Some(name), id, .. } => list.revoke(name, *id).await,
        HostCommand::Revoke { name: None, .. } => {
            list.revoke_unnamed().await.map(|revoked| vec![revoked])
        }
    });

    let entries = entries.await?;
    if let (HostCommand::Revoke { name: Some(name), .. }, []) = (&subcommand, &entries[..]) {
        let what = format!("the host {name:?} has no such token");
        return Err(Failure::new("OUTR-0022", Exit::NotFound, what).help(
            "`outrigger host list` shows them; --unnamed revokes those that `outrigger ca token --store` made without --host",
        ));
    }

    let rows: Vec<_> = entries.iter().map(|entry| row(entry, context.world.wall())).collect();
    output::rows(common.output.format(), &COLUMNS, &rows);
    Ok(ExitCode::SUCCESS)
}

/// Runs `work` on the list in the store that `data` names. An `action` is entered in the audit trail.
pub(super) async fn with_list<T>(
    data: &DataArgs,
    context: &Context,
    action: Option<&str>,
    work: impl AsyncFnOnce(HostList) -> Result<T, AuthorityError>,
) -> Result<T, Failure> {
    let audited = async |space: &Space| {
        if let Some(action) = action {
            audit(space, action, context).await;
        }
        work(HostList::new(space.clone())).await
    };
    data.with_store(context, audited).await?.map_err(source_failed)
}

/// The JSON output of a command that has made `token` for `host`.
pub(super) fn issued(token: &str, host: &HostCredential) -> Value {
    let id = format!("{:016x}", host.id);
    let expires = output::time(host.expires.0);
    json!({ "token": token, "host": host.name, "id": id, "expires": expires })
}

fn row(HostEntry { credential, issued, revoked }: &HostEntry, now: Wall) -> Value {
    let state = match revoked {
        Some(_) => "revoked",
        None if credential.check_expiry(now).is_err() => "expired",
        None => "valid",
    };
    json!({
        "host": credential.name,
        "id": format!("{:016x}", credential.id),
        "state": state,
        "issued": output::time(issued.0),
        "expires": output::time(credential.expires.0),
        "revoked": revoked.map(|at| output::time(at.0)),
    })
}
