//! `outrigger namespace delete`.

use super::Named;
use crate::cli::{
    backup::client,
    store::{audit, check_confirmed, store_failed},
};
use outrigger_backups::payloads::{self, Payloads};
use outrigger_command::{
    Context, Outcome,
    failure::{Exit, Failure},
    output,
};
use outrigger_credentials::apps::source_failed;
use outrigger_events::all_blobs;
use outrigger_identity::HostList;
use outrigger_keyspace::Space;
use outrigger_namespaces::{
    catalog,
    tables::{Phase, prefix_of},
    transfer,
};
use outrigger_node::BLOCKS;
use std::{collections::BTreeSet, io};

#[derive(Debug, clap::Args)]
pub(super) struct DeleteArgs {
    #[command(flatten)]
    pub(super) named: Named,
    /// Confirm the deletion.
    #[arg(long)]
    yes: bool,
    /// Also delete the payloads of its claim checks from this folder or bucket.
    // The location that the store has recorded is not trusted: in a restored copy it is still that of the original.
    #[arg(long, value_name = "LOCATION")]
    delete_payloads: Vec<String>,
}

pub(super) async fn run(args: &DeleteArgs, store: &Space, context: &Context) -> Outcome {
    let named = &args.named;
    let name = &named.name;
    let namespace = catalog::get(store, name).await.map_err(store_failed)?;
    if namespace.phase() == Phase::Creating {
        catalog::cancel_creation(store, name).await?;
        return named.done("is no longer being created, and its data is where it was");
    }

    let range = store.under(prefix_of(namespace.own_range(name)?));
    named.common.data.check_stopped(&range, |_| true, context).await?;
    let stored = all_blobs(&range).await.map_err(store_failed)?;
    for location in BTreeSet::from_iter(stored.values()) {
        if !args.delete_payloads.contains(location) {
            output::note(&format!(
                "it has payloads of claim checks in {location:?}, which stay unless --delete-payloads names that location"
            ));
        }
    }
    check_confirmed(args.yes, format!("this deletes all data of the namespace {name} for good"))?;
    audit(store, "DeleteNamespace", context).await;

    // First, since only the namespace's rows know their names.
    for location in &args.delete_payloads {
        let deleted = delete_payloads(stored.clone(), location.clone(), context).await?;
        if deleted == 0 && !stored.is_empty() {
            let what = format!("{location} has none of the namespace's payloads");
            return Err(Failure::new("OUTR-0022", Exit::NotFound, what)
                .help("check the location; leave it out if its payloads are deleted already"));
        }
        output::note(&format!("payloads deleted from {location}: {deleted}"));
    }

    // A later namespace of this name may be another team's.
    let hosts = HostList::new(store.clone());
    for host in hosts.all().await.map_err(source_failed)? {
        if host.credential.namespace() == Some(name) {
            hosts.revoke(&host.credential.name, None).await.map_err(source_failed)?;
        }
    }
    transfer::delete_originals(store, &BLOCKS, name).await?;
    catalog::delete(store, name).await?;
    named.done("is deleted; `outrigger compact` erases it from the disks")
}

async fn delete_payloads(
    stored: Payloads,
    location: String,
    context: &Context,
) -> Result<usize, Failure> {
    let client = client(context);
    let deleted =
        tokio::task::spawn_blocking(move || payloads::delete(&client, &stored, &location)).await;
    deleted.map_err(io::Error::other).flatten().map_err(|error| {
        Failure::new(
            "OUTR-0048",
            Exit::Unavailable,
            "the payloads of the namespace's claim checks cannot be deleted",
        )
        .why(error)
        .help("check the location, and give credentials for a bucket as for a backup")
    })
}
