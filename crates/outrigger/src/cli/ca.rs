//! `outrigger ca`: the certificate authority in the data folder, and joining one elsewhere.
//!
//! Works whether or not runtimes use the folder. Read access to the folder is the only permission needed.

use super::{
    host::{self, NamedHostArgs},
    store::DataArgs,
};
use clap::Subcommand;
use outrigger_command::{
    Context, Outcome,
    failure::{Exit, Failure},
    output::{self, Column, OutputArgs, OutputFormat},
};
use outrigger_credentials::{apps::source_failed, files, joining};
use outrigger_engine_remote::Shared;
use outrigger_identity::{
    Authority, AuthorityError, AuthoritySettings, AuthorityStatus, Credentials, Enrolled,
    Enrolments, RootState, RootStatus, STORE, SealKey,
};
use outrigger_kernel::{TokioWorld, Wall, World};
use outrigger_keyspace::{KeySpace, Space};
use outrigger_membership::cluster_file::seal_key;
use outrigger_settings::{
    flags::Flags,
    node::{StoreDatabase, authority_at},
};
use serde_json::{Value, json};
use std::{
    path::{Path, PathBuf},
    process::ExitCode,
    sync::Arc,
    time::Duration,
};

/// How long a runtime that takes the folder over from this process waits for the handover.
const GRACE: Duration = Duration::from_secs(5);

/// Manage the certificate authority of the data folder, or join one on another host.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct CaArgs {
    #[command(subcommand)]
    subcommand: CaCommand,
}

#[derive(Clone, Debug, Subcommand)]
enum CaCommand {
    /// Create a certificate authority, unless one exists.
    Init(InitArgs),
    /// Show the authority's roots, or on a host that has joined a remote authority, the trusted roots.
    Show(ShowArgs),
    /// Create a token with which another host can join once, within 15 minutes, as one app.
    Token(TokenArgs),
    /// Join an authority on another host, and save the credentials in the local data folder.
    Join(JoinArgs),
    /// Write a certificate, its key and the roots to files, for an app elsewhere.
    Issue(IssueArgs),
    /// Create a new signing root; the previous root is trusted until its last certificate has expired.
    Rotate(ShowArgs),
    /// Stop trusting an earlier root at once.
    Retire(RetireArgs),
    /// Print the roots as PEM.
    Export(ExportArgs),
}

#[derive(Clone, Debug, clap::Args)]
struct InitArgs {
    /// The trust domain [default: that of the settings, else public].
    #[arg(long, value_name = "NAME")]
    trust_domain: Option<String>,
    #[command(flatten)]
    data: DataArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Clone, Debug, clap::Args)]
struct ShowArgs {
    #[command(flatten)]
    data: DataArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// An app.
#[derive(Clone, Debug, clap::Args)]
struct AppArgs {
    /// The app's id.
    #[arg(short = 'a', long, value_name = "APP")]
    app_id: String,
    /// The app's namespace.
    #[arg(short, long, value_name = "NAME", default_value = "")]
    namespace: String,
}

#[derive(Clone, Debug, clap::Args)]
struct TokenArgs {
    /// The app's id.
    #[arg(
        short = 'a',
        long,
        value_name = "APP",
        required_unless_present = "store",
        conflicts_with = "host"
    )]
    app_id: Option<String>,
    /// The app's namespace. With --store and --host: the isolated namespace that the host is bound to.
    #[arg(short, long, value_name = "NAME")]
    namespace: Option<String>,
    /// Create a token for runtimes of another host that use this data folder (`outrigger run --store`).
    #[arg(long, conflicts_with = "app_id")]
    store: bool,
    #[command(flatten)]
    named: NamedHostArgs,
    #[command(flatten)]
    data: DataArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Clone, Debug, clap::Args)]
struct JoinArgs {
    /// The authority: https://host:port of the runtime that has it.
    #[arg(long, value_name = "ADDRESS")]
    ca: String,
    /// The token that `outrigger ca token` printed on that host.
    #[arg(
        long = "token",
        value_name = "TOKEN",
        env = "OUTRIGGER_JOIN_TOKEN",
        hide_env_values = true
    )]
    token: String,
    #[command(flatten)]
    app: AppArgs,
    #[command(flatten)]
    data: DataArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Clone, Debug, clap::Args)]
struct IssueArgs {
    #[command(flatten)]
    app: AppArgs,
    /// Folder for tls.crt, tls.key and ca.crt.
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// Lifetime of the certificate in hours, up to 90 days.
    #[arg(long, value_name = "HOURS", default_value_t = 24)]
    ttl_hours: u32,
    #[command(flatten)]
    data: DataArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Clone, Debug, clap::Args)]
struct RetireArgs {
    /// The root's fingerprint, or a prefix of it.
    fingerprint: String,
    #[command(flatten)]
    data: DataArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Clone, Debug, clap::Args)]
struct ExportArgs {
    #[command(flatten)]
    data: DataArgs,
}

pub(super) async fn run(args: CaArgs, context: Context) -> Outcome {
    let data = match &args.subcommand {
        CaCommand::Init(args) => &args.data,
        CaCommand::Show(args) | CaCommand::Rotate(args) => &args.data,
        CaCommand::Token(args) => &args.data,
        CaCommand::Join(args) => &args.data,
        CaCommand::Issue(args) => &args.data,
        CaCommand::Retire(args) => &args.data,
        CaCommand::Export(args) => &args.data,
    };

    let world = Arc::clone(&context.world);
    let creates_folder = matches!(args.subcommand, CaCommand::Init(_) | CaCommand::Join(_));
    let database =
        if creates_folder { data.database(&context)? } else { data.held_database(&context)? };
    let (folder, shared) = match database {
        Some(StoreDatabase { folder, .. }) => {
            let shared = outrigger_node::follow(&folder, Arc::clone(&world) as _).await?;
            (folder, shared)
        }
        None => {
            let folder = data.folder(&context)?;
            if !creates_folder && !folder.join("FORMAT").exists() {
                let what = format!("there is no data in {}, and so no authority", folder.display());
                return Err(Failure::new("OUTR-0034", Exit::NotFound, what).help(
                    "make one with `outrigger ca init`, or name the data folder with --data-dir",
                ));
            }
            let shared = outrigger_node::share(&folder, Arc::clone(&world) as _).await?;
            (folder, shared)
        }
    };

    let store = Store::open(shared, &folder, world).await?;
    let done = store.run(args.subcommand, &context).await;
    store.shared.close(GRACE).await;
    done
}

/// The open store of the data folder, with its seal key.
struct Store {
    shared: Arc<Shared>,
    space: Space,
    seal: SealKey,
    world: Arc<dyn World>,
}

impl Store {
    async fn open(
        shared: Arc<Shared>,
        folder: &Path,
        world: Arc<TokioWorld>,
    ) -> Result<Self, Failure> {
        let seal = match seal_key(folder) {
            Ok(seal) => seal,
            Err(failure) => {
                shared.close(GRACE).await;
                return Err(failure);
            }
        };
        let space = Space::new(Arc::clone(&shared) as Arc<dyn KeySpace>, Arc::clone(&world) as _);
        Ok(Self { shared, space, seal, world })
    }

    async fn run(&self, subcommand: CaCommand, context: &Context) -> Outcome {
        let (layers, _) = Flags::default().layers_in(context)?;
        let time = |key| layers.duration(key).unwrap_or_default();
        let settings = AuthoritySettings {
            leaf_ttl: time("identity.certificate-ttl"),
            skew: time("identity.clock-skew"),
            ..AuthoritySettings::default()
        };
        let authority = Authority::new(self.space.clone(), self.seal.clone(), settings);
        match subcommand {
            CaCommand::Init(args) => {
                let domain = args.trust_domain.as_deref().or(layers.text("identity.trust-domain"));
                let created = authority.init(domain.unwrap_or("public")).await;
                if !created.map_err(source_failed)? {
                    output::note("there is an authority already; it stays as it is");
                }
                show(args.output.format(), authority.status().await)
            }
            CaCommand::Show(args) => match authority.status().await {
                Err(AuthorityError::Absent) => self.show_joined(args.output.format()).await,
                status => show(args.output.format(), status),
            },
            CaCommand::Rotate(args) => show(args.output.format(), authority.rotate().await),
            CaCommand::Retire(args) => {
                show(args.output.format(), authority.retire(&args.fingerprint).await)
            }
            CaCommand::Token(args) => token(&authority, &self.space, &args).await,
            CaCommand::Issue(args) => issue(&authority, &args).await,
            CaCommand::Join(args) => self.join(args).await,
            CaCommand::Export(_) => {
                let status = authority.status().await.map_err(source_failed)?;
                let trusted = status.roots.iter().filter(|root| root.state != RootState::Retired);
                trusted.for_each(|root| output::raw(root.pem().as_bytes()));
                Ok(ExitCode::SUCCESS)
            }
        }
    }

    /// Shows the trusted roots of a host that has joined a remote authority.
    async fn show_joined(&self, format: OutputFormat) -> Outcome {
        let joined = Enrolments::new(self.space.clone(), self.seal.clone()).all().await;
        let unreadable = |cause: String| Failure::new("OUTR-0034", Exit::Failed, cause);
        let joined = joined.map_err(|error| unreadable(error.to_string()))?;
        if joined.is_empty() {
            return Err(source_failed(AuthorityError::Absent));
        }

        let mut roots = Vec::new();
        for Enrolled { authority, credentials } in &joined {
            let identity = credentials.identity();
            if format == OutputFormat::Table {
                output::note(&format!("{identity} has joined the authority at {authority}"));
            }
            let known = credentials.roots().map_err(|refused| unreadable(refused.to_string()))?;
            let known = known.iter().map(|root| root_row(identity.trust_domain(), root));
            roots.extend(known);
        }

        // The apps of one host usually trust the same roots.
        roots.sort_by_key(|row| row["fingerprint"].to_string());
        roots.dedup();
        output::rows(format, &ROOTS, &roots);
        Ok(ExitCode::SUCCESS)
    }

    async fn join(&self, args: JoinArgs) -> Outcome {
        let at = authority_at(&args.ca, "--ca")?;
        let app = (args.app.namespace.as_str(), args.app.app_id.as_str());
        let failed = |reason: &dyn std::fmt::Display| {
            Failure::new("OUTR-0033", Exit::Failed, "this host has not joined")
                .at(format!("--ca {}", args.ca))
                .why(reason)
        };
        let joined = joining::join_once(&at, &args.token, app, &self.world).await;
        let credentials = joined.map_err(|error| failed(&error))?;
        let authority = joining::address(&at);
        let enrolled = Enrolled { authority, credentials };
        let kept = Enrolments::new(self.space.clone(), self.seal.clone()).put(&enrolled).await;
        kept.map_err(|error| failed(&error))?;

        let identity = enrolled.credentials.identity();
        let message = format!(
            "joined as {identity}; run the app with --ca {} and without a token from now on",
            args.ca
        );
        output::done(args.output.format(), &message, "identity", &summary(&enrolled.credentials)?);
        Ok(ExitCode::SUCCESS)
    }
}

const ROOTS: [Column; 5] = [
    Column("FINGERPRINT", "fingerprint"),
    Column("TRUST DOMAIN", "trustDomain"),
    Column("STATE", "state"),
    Column("TRUSTED UNTIL", "trustedUntil"),
    Column("NOT AFTER", "notAfter"),
];

fn show(format: OutputFormat, status: Result<AuthorityStatus, AuthorityError>) -> Outcome {
    let status = status.map_err(source_failed)?;
    let rows: Vec<_> =
        status.roots.iter().map(|root| root_row(&status.trust_domain, root)).collect();
    output::rows(format, &ROOTS, &rows);
    Ok(ExitCode::SUCCESS)
}

fn root_row(trust_domain: &str, root: &RootStatus) -> Value {
    let (state, until) = match root.state {
        RootState::Signing => ("signs", None),
        RootState::TrustedUntil(until) => ("trusted", Some(timestamp(until))),
        RootState::Retired => ("retired", None),
    };
    json!({
        "fingerprint": root.hex(),
        "trustDomain": trust_domain,
        "state": state,
        "trustedUntil": until,
        "notBefore": timestamp(root.not_before),
        "notAfter": timestamp(root.not_after),
    })
}

async fn token(authority: &Authority, store: &Space, args: &TokenArgs) -> Outcome {
    let (namespace, app_id) = match &args.app_id {
        Some(app_id) => (args.namespace.as_deref().unwrap_or_default(), app_id.as_str()),
        None if args.namespace.is_some() && args.named.host.is_none() => {
            return Err(Failure::new(
                "OUTR-0001",
                Exit::Usage,
                "only the token of a named host can be bound to a namespace",
            )
            .help("add --host NAME"));
        }
        None => STORE,
    };

    let made = match &args.named.host {
        Some(name) => authority
            .host_token(
                &host::token_name(store, name, args.namespace.as_deref()).await?,
                args.named.ttl,
            )
            .await
            .map(|(token, host)| (token, Some(host))),
        None => authority.token(namespace, app_id).await.map(|token| (token, None)),
    };

    let (token, named) = made.map_err(source_failed)?;
    if args.store && named.is_none() {
        output::note(
            "warning: the access that this token gives never expires, and cannot be revoked for this host alone; add --host NAME",
        );
    }

    // Only the token goes to stdout, so that it can be piped; the usage hint goes to stderr.
    let text = token.text();
    if args.output.format() == OutputFormat::Table {
        let joins = if args.store {
            "a runtime that uses this data folder within 15 minutes: outrigger run --store outrigger://HOST:PORT".to_owned()
        } else {
            format!(
                "one start of {app_id} within 15 minutes: outrigger run --app-id {app_id} --ca https://HOST:PORT"
            )
        };
        output::note(&format!("for {joins} --join-token TOKEN -- COMMAND"));
    }

    let done = named.map_or_else(
        || json!({ "token": text, "appId": app_id }),
        |named| host::issued(&text, &named),
    );
    output::done(args.output.format(), &text, "token", &done);
    Ok(ExitCode::SUCCESS)
}

async fn issue(authority: &Authority, args: &IssueArgs) -> Outcome {
    let AppArgs { app_id, namespace } = &args.app;
    let ttl = Duration::from_secs(u64::from(args.ttl_hours) * 3_600);
    let issued = authority.issue_for(namespace, app_id, ttl).await.map_err(source_failed)?;
    let out = &args.out;
    files::write(out, &issued).map_err(|error| {
        Failure::new("OUTR-0030", Exit::Failed, format!("{} cannot be written", out.display()))
            .why(error)
    })?;
    let identity = issued.identity();
    let message = format!("{} has the key and the certificate of {identity}", out.display());
    output::done(args.output.format(), &message, "identity", &summary(&issued)?);
    Ok(ExitCode::SUCCESS)
}

fn summary(credentials: &Credentials) -> Result<Value, Failure> {
    let (_, until) =
        credentials.span().map_err(|refused| Failure::internal(refused.to_string()))?;
    Ok(json!({ "identity": credentials.identity().to_string(), "notAfter": timestamp(until) }))
}

fn timestamp(time: Wall) -> String {
    output::time(time.0)
}
