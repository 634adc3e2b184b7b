//! HashiCorp Vault as a secret store: version 2 of its key-value engine, over the HTTP API.

use crate::{
    ConnectorContext,
    json_service::{JsonService, ServiceError, path},
};
use futures_util::{StreamExt, TryStreamExt, stream};
use http::{HeaderName, HeaderValue, StatusCode};
use outrigger_calls::{ClientTls, Redirects};
use outrigger_kernel::BoxFuture;
use outrigger_resources::{Issue, Settings, json::Json};
use outrigger_secrets::{Metadata, Secret, SecretError, SecretStore};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::value::RawValue;
use std::{collections::BTreeMap, fs, io, path::Path, sync::Arc};

const TOKEN: HeaderName = HeaderName::from_static("x-vault-token");
/// Metadata key for the version of a secret; the default is the latest.
const VERSION: &str = "version_id";
/// Limits of a bulk read: secrets, concurrent requests, folders.
const SECRETS_MAX: usize = 10_000;
const CONCURRENCY: usize = 16;
const FOLDERS_MAX: usize = 1_000;

/// A secret store in Vault.
pub(crate) struct Vault {
    service: JsonService,
    origin: String,
    token: VaultToken,
    engine: String,
    /// Empty, or ends with a slash.
    prefix: String,
    /// Whether a secret is one text instead of values by name.
    as_text: bool,
}

/// Why a request to Vault has failed.
#[derive(Debug, thiserror::Error)]
enum VaultError {
    #[error("the token file {path} cannot be read: {error}")]
    TokenFile { path: String, error: io::Error },
    #[error(transparent)]
    Service(#[from] ServiceError),
    #[error("Vault at {url} answered {status} for {target}: {errors}{}", remedy(*.status))]
    Refused { url: String, status: StatusCode, target: String, errors: String },
    #[error("Vault at {url} sent a response that is not a secret of a key-value engine: {error}")]
    Malformed { url: String, error: serde_json::Error },
}

/// The remedy for a refusal, to follow its text; empty if none is known.
fn remedy(status: StatusCode) -> &'static str {
    match status {
        StatusCode::FORBIDDEN => {
            "; the token has to be valid, and its policy to allow reading this path"
        }
        _ => "",
    }
}

enum VaultToken {
    Inline(String),
    /// Read on every use: another program may renew the token.
    File(String),
}

impl VaultToken {
    fn read(&self) -> Result<String, VaultError> {
        match self {
            Self::Inline(token) => Ok(token.clone()),
            Self::File(path) => fs::read_to_string(path)
                .map(|token| token.trim().to_owned())
                .map_err(|error| VaultError::TokenFile { path: path.clone(), error }),
        }
    }
}

#[derive(Deserialize)]
struct DataResponse<T> {
    data: T,
}

#[derive(Deserialize)]
struct SecretVersion {
    data: Option<Box<RawValue>>,
}

#[derive(Deserialize)]
struct Names {
    keys: Vec<String>,
}

#[derive(Deserialize)]
struct ErrorBody {
    #[serde(default)]
    errors: Vec<String>,
}

impl Vault {
    pub(crate) fn open(settings: &Settings<'_>, context: &ConnectorContext) -> Result<Self, Issue> {
        let token = match (settings.text("vaultToken"), settings.text("vaultTokenMountPath")) {
            (Some(token), None) => VaultToken::Inline(token.trim().to_owned()),
            (None, Some(path)) => VaultToken::File(path.to_owned()),
            (None, None) => {
                return Err(settings
                    .malformed("vaultToken", "a token; or name its file in vaultTokenMountPath"));
            }
            (Some(_), Some(_)) => {
                return Err(settings
                    .malformed("vaultTokenMountPath", "to be left out if vaultToken is given"));
            }
        };
        if let Err(why) = token.read() {
            return Err(
                settings.malformed("vaultTokenMountPath", &format!("the path of a file: {why}"))
            );
        }

        let as_text = match settings.text("vaultValueType") {
            None | Some("map") => false,
            Some("text") => true,
            Some(_) => return Err(settings.malformed("vaultValueType", "map or text")),
        };
        let prefix = match settings.switch("vaultKVUsePrefix")?.unwrap_or(true) {
            true => settings.text("vaultKVPrefix").unwrap_or("dapr").trim_matches('/'),
            false => "",
        };
        let in_path = |name: &str, text: &str| {
            path(text).ok_or_else(|| settings.malformed(name, "a path without .. in it"))
        };
        let mut prefix = in_path("vaultKVPrefix", prefix)?;
        if !prefix.is_empty() {
            prefix.push('/');
        }

        let engine = settings.text("enginePath").unwrap_or("secret").trim_matches('/');
        let engine = in_path("enginePath", engine)?;
        let url = settings.text("vaultAddr").unwrap_or("https://127.0.0.1:8200");
        let mut service =
            JsonService::new(url, tls(settings)?, &context.world).map_err(|error| {
                settings.unusable(
                    "vaultAddr",
                    &format!("{error}; write a URL such as https://vault:8200"),
                )
            })?;

        // An agent or proxy with `require_request_header` answers only requests that have this.
        service.headers.insert("x-vault-request", HeaderValue::from_static("true"));
        // A standby that does not forward requests names the active node.
        service.redirects = Redirects::Cluster;
        Ok(Self { service, origin: context.origin(), token, engine, prefix, as_text })
    }

    /// The document at `path`; `None` if there is none.
    async fn read<T: DeserializeOwned>(&self, path: &str) -> Result<Option<T>, SecretError> {
        let document = self.request(path).await;
        document.map_err(|error| SecretError::Unreadable(format!("{error} {}", self.origin)))
    }

    async fn request<T: DeserializeOwned>(&self, path: &str) -> Result<Option<T>, VaultError> {
        let token = self.token.read()?;
        let target = format!("/v1/{}/{path}", self.engine);
        let (status, content) = self.service.get(&target, (TOKEN, &token)).await?;
        let url = self.service.url();
        if status != StatusCode::OK {
            let body = serde_json::from_slice::<ErrorBody>(&content).ok();
            let errors = body.as_ref().map(|body| body.errors.join(" ")).unwrap_or_default();
            let errors = errors.split_whitespace().collect::<Vec<_>>().join(" ");
            // A missing secret has an empty error list; a missing engine does not. The page of a proxy that has lost its route to
            // Vault says nothing about the secret.
            if status == StatusCode::NOT_FOUND && body.is_some() && errors.is_empty() {
                return Ok(None);
            }
            return Err(VaultError::Refused { url: url.to_owned(), status, target, errors });
        }

        let response: DataResponse<T> = serde_json::from_slice(&content)
            .map_err(|error| VaultError::Malformed { url: url.to_owned(), error })?;
        Ok(Some(response.data))
    }

    async fn secret(&self, name: &str, metadata: &Metadata) -> Result<Secret, SecretError> {
        let not_found = || SecretError::NotFound(name.to_owned());
        let version = metadata.get(VERSION).map_or("0", String::as_str);
        if !version.bytes().all(|byte| byte.is_ascii_digit()) {
            let why = format!("{VERSION} is the number of a version, not {version:?}");
            return Err(SecretError::Unreadable(why));
        }

        let location = path(name).ok_or_else(not_found)?;
        let location = format!("data/{}{location}?version={version}", self.prefix);
        let stored = self.read::<SecretVersion>(&location).await?;
        let content = stored.and_then(|stored| stored.data).ok_or_else(not_found)?;
        if self.as_text {
            return Ok(Secret::from([(name.to_owned(), content.get().to_owned())]));
        }

        let values = serde_json::from_str::<BTreeMap<String, Json>>(content.get());
        let values = values.map_err(|_| {
            SecretError::Unreadable(format!(
                "the secret {name} is not an object of keys and values"
            ))
        })?;
        Ok(values.into_iter().map(|(name, value)| (name, value.into_text())).collect())
    }

    /// Fails if the engine is of version 1, where every path of version 2 is just absent. Any token that may use an engine
    /// may ask for that.
    async fn check_engine(&self) -> Result<(), SecretError> {
        let Ok(token) = self.token.read() else { return Ok(()) };
        let Self { engine, origin, .. } = self;
        let target = format!("/v1/sys/internal/ui/mounts/{engine}");
        let Ok((_, content)) = self.service.get(&target, (TOKEN, &token)).await else {
            return Ok(());
        };
        let mount: serde_json::Value = serde_json::from_slice(&content).unwrap_or_default();
        if mount["data"]["type"] == "kv" && mount["data"]["options"]["version"] != "2" {
            return Err(SecretError::Unreadable(format!(
                "the key-value engine {engine} is of version 1, and only version 2 is supported: upgrade it with `vault kv enable-versioning {engine}` {origin}"
            )));
        }
        Ok(())
    }

    /// The names of all secrets, with the paths of their folders.
    async fn names(&self) -> Result<Vec<String>, SecretError> {
        let mut folders = vec![String::new()];
        let mut names = Vec::new();
        let mut folders_read = 0;
        while let Some(folder) = folders.pop() {
            folders_read += 1;
            let Some(location) = path(&folder) else { continue };
            let location = format!("metadata/{}{location}?list=true", self.prefix);
            let listing = self.read::<Names>(&location).await?;
            for name in listing.map(|listing| listing.keys).unwrap_or_default() {
                let name = format!("{folder}{name}");
                if name.ends_with('/') { folders.push(name) } else { names.push(name) }
            }

            if names.len() > SECRETS_MAX || folders_read + folders.len() > FOLDERS_MAX {
                return Err(SecretError::Unreadable(format!(
                    "there are more than {SECRETS_MAX} secrets or {FOLDERS_MAX} folders; ask for secrets by name"
                )));
            }
        }
        Ok(names)
    }
}

impl SecretStore for Vault {
    fn get<'a>(
        &'a self,
        name: &'a str,
        metadata: &'a Metadata,
    ) -> BoxFuture<'a, Result<Secret, SecretError>> {
        Box::pin(async move {
            let secret = self.secret(name, metadata).await;
            if matches!(secret, Err(SecretError::NotFound(_))) {
                self.check_engine().await?;
            }
            secret
        })
    }

    fn bulk<'a>(
        &'a self,
        metadata: &'a Metadata,
    ) -> BoxFuture<'a, Result<BTreeMap<String, Secret>, SecretError>> {
        Box::pin(async move {
            let names = self.names().await?;
            if names.is_empty() {
                self.check_engine().await?;
            }

            let reading = names.into_iter().map(|name| async move {
                match self.secret(&name, metadata).await {
                    Ok(secret) => Ok(Some((name, secret))),
                    // Deleted, or never had that version.
                    Err(SecretError::NotFound(_)) => Ok(None),
                    Err(error) => Err(error),
                }
            });
            let secrets: Vec<_> = stream::iter(reading).buffered(CONCURRENCY).try_collect().await?;
            Ok(secrets.into_iter().flatten().collect())
        })
    }
}

/// The TLS settings, if any.
fn tls(settings: &Settings<'_>) -> Result<Option<Arc<ClientTls>>, Issue> {
    let pem = settings.text("caPem").map(|pem| Ok(("caPem", pem.as_bytes().to_vec())));
    let folder = settings.text("caPath").map(|path| Ok(("caPath", certificates(path)?)));
    let file = settings.text("caCert").map(|path| Ok(("caCert", fs::read(path)?)));
    let roots = pem.or(folder).or(file).transpose().map_err(|error: io::Error| {
        let name = if settings.text("caPath").is_some() { "caPath" } else { "caCert" };
        settings.malformed(name, &format!("the path of certificates in PEM form ({error})"))
    })?;
    let peer = settings.text("tlsServerName");
    if settings.switch("skipVerify")?.unwrap_or_default() {
        let unchecked = ClientTls::unchecked(peer);
        return unchecked
            .map(Some)
            .map_err(|e| settings.malformed("tlsServerName", &e.to_string()));
    }

    if roots.is_none() && peer.is_none() {
        return Ok(None);
    }

    let (name, roots) = roots.map_or(("tlsServerName", None), |(name, pem)| (name, Some(pem)));
    let tls = ClientTls::from_pem(roots.as_deref(), None, None);
    let tls = tls.and_then(|tls| match peer {
        Some(peer) => tls.with_server_name(peer),
        None => Ok(tls),
    });
    tls.map(Some).map_err(|error| settings.malformed(name, &format!("to be usable: {error}")))
}

/// The concatenated files of a folder.
fn certificates(folder: &str) -> io::Result<Vec<u8>> {
    if Path::new(folder).is_file() {
        return fs::read(folder);
    }
    let mut pem = Vec::new();
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_file() {
            pem.extend(fs::read(path)?);
            pem.push(b'\n');
        }
    }
    Ok(pem)
}
