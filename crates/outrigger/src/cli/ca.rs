//! `outrigger ca`: the certificate authority in the data folder, and joining one elsewhere.
//!
//! Works while runtimes use the folder, and without any. A user who may read the folder may do all of this.

use super::{
    Context, Outcome,
    backup::DataArgs,
    output::{self, Column, OutputArgs, OutputFormat},
};
use crate::{
    failure::{Exit, Failure},
    node::{
        self,
        identity::{files, joining, seal_file, source_failed},
    },
    settings::{
        flags::Flags,
        node::{StoreDatabase, authority_at},
    },
};
use clap::Subcommand;
use outrigger_engine_remote::Shared;
use outrigger_identity::{
    Authority, AuthorityError, AuthoritySettings, AuthorityStatus, Credentials, Enrolled,
    Enrolments, RootState, RootStatus, STORE, SealKey,
};
use outrigger_kernel::{TokioWorld, Wall, World};
use outrigger_keyspace::{KeySpace, Space};
use serde_json::{Value, json};
use std::{
    path::{Path, PathBuf},
    process::ExitCode,
    sync::Arc,
    time::Duration,
};

/// How long a runtime that takes the folder over from this process waits for it.
const GRACE: Duration = Duration::from_secs(5);

/// Keep the certificate authority of the data folder, or join one on another host.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct CaArgs {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Clone, Debug, Subcommand)]
enum Verb {
    /// Make an authority; where there is one, it stays.
    Init(InitArgs),
    /// Show its roots; on a host that has joined one elsewhere, those it trusts.
    Show(ShowArgs),
    /// Make a token with which another host can join once, within 15 minutes, as one app.
    Token(TokenArgs),
    /// Join an authority on another host, and keep what it gives in the data folder here.
    Join(JoinArgs),
    /// Write a certificate, its key and the roots to files, for an app elsewhere.
    Issue(IssueArgs),
    /// Make a new root that signs from now on; the one before is trusted until its last certificate has expired.
    Rotate(ShowArgs),
    /// Stop trusting an earlier root at once.
    Retire(RetireArgs),
    /// Print the roots as PEM.
    Export(ExportArgs),
}

#[derive(Clone, Debug, clap::Args)]
struct InitArgs {
    /// Its trust domain [default: that of the settings, else public].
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
    #[arg(short = 'a', long, value_name = "APP", required_unless_present = "store")]
    app_id: Option<String>,
    /// The app's namespace.
    #[arg(short, long, value_name = "NAME", default_value = "", conflicts_with = "store")]
    namespace: String,
    /// For runtimes of the other host that use this data folder (`outrigger run --store`).
    #[arg(long, conflicts_with = "app_id")]
    store: bool,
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
    /// What `outrigger ca token` printed there.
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
    /// Life of the certificate in hours, up to 90 days.
    #[arg(long, value_name = "HOURS", default_value_t = 24)]
    ttl_hours: u32,
    #[command(flatten)]
    data: DataArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Clone, Debug, clap::Args)]
struct RetireArgs {
    /// The root's fingerprint, or how it begins.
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
    let data = match &args.verb {
        Verb::Init(args) => &args.data,
        Verb::Show(args) | Verb::Rotate(args) => &args.data,
        Verb::Token(args) => &args.data,
        Verb::Join(args) => &args.data,
        Verb::Issue(args) => &args.data,
        Verb::Retire(args) => &args.data,
        Verb::Export(args) => &args.data,
    };
    let world = Arc::clone(&context.world);
    let (folder, shared) = match data.database(&context)? {
        Some(StoreDatabase { folder, .. }) => {
            let shared = node::follow(&folder, Arc::clone(&world) as _).await?;
            (folder, shared)
        }
        None => {
            let folder = data.folder(&context)?;
            let makes = matches!(args.verb, Verb::Init(_) | Verb::Join(_));
            if !makes && !folder.join("FORMAT").exists() {
                let what = format!("there is no data in {}, and so no authority", folder.display());
                return Err(Failure::new("OUTR-0034", Exit::NotFound, what).help(
                    "make one with `outrigger ca init`, or name the data folder with --data-dir",
                ));
            }
            let shared = node::share(&folder, Arc::clone(&world) as _).await?;
            (folder, shared)
        }
    };
    let store = Store::of(shared, &folder, world).await?;
    let done = store.run(args.verb, &context).await;
    store.shared.close(GRACE).await;
    done
}

/// The data folder.
struct Store {
    shared: Arc<Shared>,
    space: Space,
    seal: SealKey,
    world: Arc<dyn World>,
}

impl Store {
    async fn of(
        shared: Arc<Shared>,
        folder: &Path,
        world: Arc<TokioWorld>,
    ) -> Result<Self, Failure> {
        let seal = match seal_file::of(folder) {
            Ok(seal) => seal,
            Err(failure) => {
                shared.close(GRACE).await;
                return Err(failure);
            }
        };
        let space = Space::new(Arc::clone(&shared) as Arc<dyn KeySpace>, Arc::clone(&world) as _);
        Ok(Self { shared, space, seal, world })
    }

    async fn run(&self, verb: Verb, context: &Context) -> Outcome {
        let (layers, _) = context.layers(&Flags::default())?;
        let time = |key| layers.duration(key).unwrap_or_default();
        let settings = AuthoritySettings {
            leaf_ttl: time("identity.certificate-ttl"),
            skew: time("identity.clock-skew"),
            ..AuthoritySettings::default()
        };
        let authority = Authority::new(self.space.clone(), self.seal.clone(), settings);
        match verb {
            Verb::Init(args) => {
                let domain = args.trust_domain.as_deref().or(layers.text("identity.trust-domain"));
                let made = authority.init(domain.unwrap_or("public")).await;
                if !made.map_err(source_failed)? {
                    output::note("there is an authority already; it stays as it is");
                }
                show(args.output.form(), authority.status().await)
            }
            Verb::Show(args) => match authority.status().await {
                Err(AuthorityError::Absent) => self.show_joined(args.output.form()).await,
                status => show(args.output.form(), status),
            },
            Verb::Rotate(args) => show(args.output.form(), authority.rotate().await),
            Verb::Retire(args) => {
                show(args.output.form(), authority.retire(&args.fingerprint).await)
            }
            Verb::Token(args) => token(&authority, &args).await,
            Verb::Issue(args) => issue(&authority, &args).await,
            Verb::Join(args) => self.join(args).await,
            Verb::Export(_) => {
                let status = authority.status().await.map_err(source_failed)?;
                let trusted = status.roots.iter().filter(|root| root.state != RootState::Retired);
                trusted.for_each(|root| output::raw(root.pem().as_bytes()));
                Ok(ExitCode::SUCCESS)
            }
        }
    }

    /// What a host trusts that has joined an authority elsewhere.
    async fn show_joined(&self, form: OutputFormat) -> Outcome {
        let unreadable = |error: String| Failure::new("OUTR-0034", Exit::Failed, error);
        let joined = Enrolments::new(self.space.clone(), self.seal.clone()).all().await;
        let joined = joined.map_err(unreadable)?;
        if joined.is_empty() {
            return Err(source_failed(AuthorityError::Absent));
        }
        let mut roots = Vec::new();
        for Enrolled { authority, credentials } in &joined {
            let identity = credentials.identity();
            if form == OutputFormat::Table {
                output::note(&format!("{identity} has joined the authority at {authority}"));
            }
            let known = credentials.roots().map_err(|refused| unreadable(refused.to_string()))?;
            let known = known.iter().map(|root| root_row(identity.trust_domain(), root));
            roots.extend(known);
        }
        // Apps of one host mostly trust the same.
        roots.sort_by_key(|row| row["fingerprint"].to_string());
        roots.dedup();
        output::rows(form, &ROOTS, &roots);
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
        output::done(args.output.form(), &message, "identity", &of(&enrolled.credentials)?);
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

fn show(form: OutputFormat, status: Result<AuthorityStatus, AuthorityError>) -> Outcome {
    let status = status.map_err(source_failed)?;
    let rows: Vec<_> =
        status.roots.iter().map(|root| root_row(&status.trust_domain, root)).collect();
    output::rows(form, &ROOTS, &rows);
    Ok(ExitCode::SUCCESS)
}

fn root_row(trust_domain: &str, root: &RootStatus) -> Value {
    let (state, until) = match root.state {
        RootState::Signing => ("signs", None),
        RootState::TrustedUntil(until) => ("trusted", Some(at(until))),
        RootState::Retired => ("retired", None),
    };
    json!({
        "fingerprint": root.hex(),
        "trustDomain": trust_domain,
        "state": state,
        "trustedUntil": until,
        "notBefore": at(root.not_before),
        "notAfter": at(root.not_after),
    })
}

async fn token(authority: &Authority, args: &TokenArgs) -> Outcome {
    let (namespace, app_id) = match &args.app_id {
        Some(app_id) => (args.namespace.as_str(), app_id.as_str()),
        None => STORE,
    };
    let token = authority.token(namespace, app_id).await.map_err(source_failed)?;
    // The token alone, so that it can be passed on; what to do with it goes to people.
    let text = token.text();
    if args.output.form() == OutputFormat::Table {
        let joins = if args.store {
            "a runtime that uses this data folder within 15 minutes: outrigger run --store outrigger://HOST:PORT".to_owned()
        } else {
            format!(
                "one start of {app_id} within 15 minutes: outrigger run --app-id {app_id} --ca https://HOST:PORT"
            )
        };
        output::note(&format!("for {joins} --join-token TOKEN -- COMMAND"));
    }
    let done = json!({ "token": text, "appId": app_id });
    output::done(args.output.form(), &text, "token", &done);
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
    output::done(args.output.form(), &message, "identity", &of(&issued)?);
    Ok(ExitCode::SUCCESS)
}

fn of(credentials: &Credentials) -> Result<Value, Failure> {
    let (_, until) =
        credentials.span().map_err(|refused| Failure::internal(refused.to_string()))?;
    Ok(json!({ "identity": credentials.identity().to_string(), "notAfter": at(until) }))
}

fn at(time: Wall) -> String {
    output::time(time.0)
}
