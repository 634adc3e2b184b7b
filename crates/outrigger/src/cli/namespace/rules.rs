//! `outrigger namespace quota`, `grant` and `revoke`.

use super::{Named, trimmed};
use crate::cli::store::{audit, store_failed};
use outrigger_command::{
    Context, Outcome,
    failure::{Exit, Failure},
    output,
};
use outrigger_kernel::World;
use outrigger_keyspace::Space;
use outrigger_namespaces::{
    catalog::{self, HEARD_WITHIN},
    pods,
    receiver::{check_no_duplicates, forget_missed, missed},
    tables::{EVERY_APP, Grant, Granted, Phase},
};
use outrigger_resources::spellings;
use outrigger_settings::flags::Flags;

/// The runtime's own rows and leases need this much.
const BYTES_MIN: u64 = 64 << 10;
const COMMIT_RATE_MIN: u32 = 10;
const NAME_BYTES_MAX: usize = 512;
const NO_LIMIT: &str = "none";

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("limit").required(true).multiple(true))]
pub(super) struct QuotaArgs {
    #[command(flatten)]
    pub(super) named: Named,
    /// The most keys and values, such as 10Gi; or none.
    #[arg(long, value_name = "SIZE", group = "limit", value_parser = bytes)]
    bytes: Option<Limit<u64>>,
    /// The most commits per second through each node; or none.
    #[arg(long, value_name = "N", group = "limit", value_parser = commit_rate)]
    commits_per_second: Option<Limit<u32>>,
}

#[derive(Clone, Copy, Debug)]
struct Limit<T>(Option<T>);

/// Which kind of limit an argument has failed to be.
#[derive(Debug, thiserror::Error)]
enum LimitError {
    #[error("give a size such as 10Gi, of at least {}; or {NO_LIMIT}", output::size(BYTES_MIN))]
    Bytes,
    #[error("give a whole number of at least {COMMIT_RATE_MIN}; or {NO_LIMIT}")]
    CommitRate,
}

fn bytes(text: &str) -> Result<Limit<u64>, LimitError> {
    match spellings::size(text) {
        _ if text.trim().eq_ignore_ascii_case(NO_LIMIT) => Ok(Limit(None)),
        Ok(bytes) if bytes >= BYTES_MIN => Ok(Limit(Some(bytes))),
        _ => Err(LimitError::Bytes),
    }
}

fn commit_rate(text: &str) -> Result<Limit<u32>, LimitError> {
    match text.trim().parse() {
        _ if text.trim().eq_ignore_ascii_case(NO_LIMIT) => Ok(Limit(None)),
        Ok(rate) if rate >= COMMIT_RATE_MIN => Ok(Limit(Some(rate))),
        _ => Err(LimitError::CommitRate),
    }
}

pub(super) async fn quota(args: &QuotaArgs, store: &Space, context: &Context) -> Outcome {
    audit(store, "SetQuota", context).await;
    catalog::update(store, &args.named.name, |namespace| {
        if let Some(Limit(bytes)) = args.bytes {
            namespace.bytes_max = bytes;
        }
        if let Some(Limit(rate)) = args.commits_per_second {
            namespace.commit_rate_max = rate;
        }
    })
    .await?;
    context.world.sleep(HEARD_WITHIN).await;
    args.named.done("has its new quota")
}

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("granted").required(true).multiple(true))]
pub(super) struct GrantArgs {
    #[command(flatten)]
    pub(super) named: Named,
    /// The other namespace.
    #[arg(long, value_name = "NAMESPACE", value_parser = trimmed)]
    to: String,
    /// The other namespace may call this app; '*' for every app.
    #[arg(long, value_name = "APP", group = "granted", value_delimiter = ',', value_parser = calls)]
    calls: Vec<Granted>,
    /// Events that are published to this topic also arrive in the topic of the same name there.
    #[arg(long, value_name = "PUBSUB/TOPIC", group = "granted", value_parser = topic)]
    topic: Vec<Granted>,
    /// Grant a topic even if `create --copy` has given the same delayed events to both sides.
    #[arg(long)]
    allow_duplicates: bool,
    /// Clear the count of the topic's events that the other namespace has missed.
    #[arg(long = "forget-missed", requires = "topic")]
    forgets_missed: bool,
    /// Accept a namespace NAME although its injected Kubernetes pods are in NAME.pods, and are not affected.
    #[arg(long)]
    without_pods: bool,
}

fn calls(text: &str) -> Result<Granted, &'static str> {
    let app = text.trim();
    let is_id = (1..=NAME_BYTES_MAX).contains(&app.len()) && !app.contains(['.', '/', '*', ' ']);
    (is_id || app == EVERY_APP)
        .then(|| Granted::Calls(app.to_owned()))
        .ok_or("give the id of an app without its namespace, or '*'")
}

fn topic(text: &str) -> Result<Granted, &'static str> {
    topic_name(text).map(Granted::Topic)
}

pub(super) fn topic_name(text: &str) -> Result<String, &'static str> {
    let text = text.trim();
    let is_name = |name: &str| (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.contains('*');
    let is_topic =
        text.split_once('/').is_some_and(|(pubsub, topic)| is_name(pubsub) && is_name(topic));
    is_topic
        .then(|| text.to_owned())
        .ok_or("name one topic with its component, such as pubsub/orders")
}

/// What happens to the grants that the arguments describe.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum GrantChange {
    Add,
    Revoke,
}

pub(super) async fn grant(
    args: &GrantArgs,
    change: GrantChange,
    store: &Space,
    context: &Context,
) -> Outcome {
    let is_granted = change == GrantChange::Add;
    let GrantArgs { named, to, calls, topic, allow_duplicates, forgets_missed, without_pods } =
        args;
    let grant = |granted: &Granted| Grant {
        from: named.name.clone(),
        to: to.clone(),
        granted: Some(granted.clone()),
        ..Grant::default()
    };
    if is_granted {
        named.common.data.check_upgraded(store, context).await?;
    }

    if !without_pods {
        for side in [&named.name, to] {
            check_name_of_pods(side, store, context).await?;
        }
    }
    audit(store, if is_granted { "Grant" } else { "RevokeGrant" }, context).await;

    let grants = Vec::from_iter(calls.iter().chain(topic).map(grant));
    if is_granted && !allow_duplicates {
        for grant in &grants {
            check_no_duplicates(store, grant).await?;
        }
    }

    catalog::set_grants(store, &grants, is_granted).await?;
    context.world.sleep(HEARD_WITHIN).await;
    for grant in &grants {
        let count @ 1.. = missed(store, grant).await.map_err(store_failed)? else { continue };
        // Only on request: a deployment script that repeats its grants must not hide a loss.
        let remark = if *forgets_missed {
            forget_missed(store, grant).await?;
            "doctor no longer reports that"
        } else {
            "--forget-missed clears that count"
        };
        output::note(&format!("{to} has missed {count} of the granted events; {remark}"));
    }
    named.done(&format!("{} that to {to}", if is_granted { "grants" } else { "no longer grants" }))
}

/// Refuses `namespace` if its Kubernetes pods go by another name. Before the first such pod, a node that admits pods only says so.
async fn check_name_of_pods(
    namespace: &str,
    store: &Space,
    context: &Context,
) -> Result<(), Failure> {
    let of_pods = pods::name_of(namespace);
    if catalog::get(store, &of_pods).await.map_err(store_failed)?.phase() == Phase::Isolated {
        let what = format!("this would not apply to the injected pods of {namespace}");
        return Err(Failure::new("OUTR-0001", Exit::Usage, what).help(format!(
            "name them as {of_pods}, or add --without-pods if you mean the other apps"
        )));
    }

    let (layers, _) = Flags::default().layers_in(context)?;
    if !layers.switch("cluster.admit-pods") {
        return Ok(());
    }
    let own_namespace = layers.text("namespace").unwrap_or_default();
    let name = pods::choose_name(store, namespace, own_namespace).await.map_err(store_failed)?;
    if name != namespace {
        output::note(&format!(
            "this does not concern the injected pods of {namespace}; name them as {name}"
        ));
    }
    Ok(())
}
