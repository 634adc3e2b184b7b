//! # Buckets: S3-compatible storage, Azure Blob Storage and folders, opened as an [`ObjectStore`]
//!
//! | location | |
//! |---|---|
//! | `s3://BUCKET/PREFIX` | with the variables `AWS_*` |
//! | `https://HOST/BUCKET/PREFIX`, with an optional `#REGION` | the same at this address |
//! | `az://CONTAINER/PREFIX` | with the variables `AZURE_*`, or those of a managed identity |
//! | a path, or `file://PATH` | a folder |
#![forbid(unsafe_code)]

mod azure;
mod by_url;
mod checksum;
mod s3;
mod transport;

use by_url::ByUrl;
use http::Uri;
use object_store::{
    BackoffConfig, ObjectStore, RetryConfig, local::LocalFileSystem, path::Path as ObjectPath,
    prefix::PrefixStore,
};
use outrigger_kernel::World;
use std::{
    fs::DirBuilder, io, os::unix::fs::DirBuilderExt, path::Path, str::FromStr, sync::Arc,
    time::Duration,
};
use transport::Transport;

/// A request is retried with backoff after a server error, such as `SlowDown`, or a broken connection.
const RETRIES_MAX: usize = 5;
const RETRIED_FOR: Duration = Duration::from_secs(20);

/// Why a location cannot be opened.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// It has none of the known forms.
    #[error(
        "expected a folder, s3://BUCKET/PREFIX, az://CONTAINER/PREFIX or https://HOST/BUCKET/PREFIX, without a password or a query"
    )]
    Malformed,
    /// None of these variables is set.
    #[error("there are no credentials: set {0}")]
    NoCredentials(&'static str),
    /// The variables do not fit together.
    #[error(transparent)]
    Settings(#[from] object_store::Error),
    /// The folder cannot be used.
    #[error(transparent)]
    Folder(#[from] io::Error),
}

/// The folder that `location` names, unless it is a bucket.
#[must_use]
pub fn folder_of(location: &str) -> Option<&Path> {
    let path = location.strip_prefix("file://").unwrap_or(location);
    // A URL that lacks a slash is no folder either.
    let is_url =
        path.contains("://") || ["s3:", "az:"].iter().any(|scheme| path.starts_with(scheme));
    (!is_url).then(|| Path::new(path))
}

/// Opens locations with one set of credentials.
#[derive(Clone)]
pub struct Buckets {
    variables: Arc<[(String, String)]>,
    transport: Transport,
}

impl Buckets {
    /// `variables` are named as in the environment; `timeout` is that of one request.
    pub fn new(
        variables: impl Iterator<Item = (String, String)>,
        timeout: Duration,
        world: &Arc<dyn World>,
    ) -> Self {
        let variables =
            variables.map(|(name, value)| (name.to_ascii_lowercase(), value.trim().to_owned()));
        Self {
            variables: variables.filter(|(_, value)| !value.is_empty()).collect(),
            transport: Transport::new(world, timeout),
        }
    }

    /// With the variables of this process.
    pub fn from_environment(timeout: Duration, world: &Arc<dyn World>) -> Self {
        let variables = std::env::vars_os()
            .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
        Self::new(variables, timeout, world)
    }

    /// Opens `location` without a request.
    ///
    /// # Errors
    /// See [`OpenError`].
    pub fn open(&self, location: &str) -> Result<Arc<dyn ObjectStore>, OpenError> {
        if let Some(folder) = folder_of(location) {
            let files = LocalFileSystem::new_with_prefix(folder.canonicalize()?)?;
            return Ok(Arc::new(files.with_fsync(true).with_automatic_cleanup(true)));
        }
        let (location, region) = location.trim().split_once('#').unwrap_or((location.trim(), ""));
        let url: Uri = location.parse().map_err(|_| OpenError::Malformed)?;
        let scheme = url.scheme_str().ok_or(OpenError::Malformed)?;
        let host = url.authority().ok_or(OpenError::Malformed)?;
        if location.contains(['@', '?']) {
            return Err(OpenError::Malformed);
        }

        let prefix = ObjectPath::from_url_path(url.path()).map_err(|_| OpenError::Malformed)?;
        Ok(match &*scheme.to_ascii_lowercase() {
            "s3" => Arc::new(PrefixStore::new(
                self.s3(region)?.with_bucket_name(host.as_str()).build()?,
                prefix,
            )),
            "az" => Arc::new(PrefixStore::new(
                self.azure()?.with_container_name(host.as_str()).build()?,
                prefix,
            )),
            "http" | "https" => Arc::new(ByUrl::open(&self.s3(region)?, &url)?),
            _ => return Err(OpenError::Malformed),
        })
    }

    /// The same for writing. A missing folder is created, for its owner only.
    ///
    /// # Errors
    /// See [`OpenError`].
    pub fn create(&self, location: &str) -> Result<Arc<dyn ObjectStore>, OpenError> {
        if let Some(folder) = folder_of(location) {
            DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
        }
        self.open(location)
    }

    fn settings<Key: FromStr>(&self, prefix: &str) -> impl Iterator<Item = (Key, &String)> {
        let with_prefix = self.variables.iter().filter(move |(name, _)| name.starts_with(prefix));
        with_prefix.filter_map(|(name, value)| Some((name.parse().ok()?, value)))
    }

    /// The value of the variable with this name in lower case.
    fn variable(&self, wanted: &str) -> Option<&str> {
        let (_, value) = self.variables.iter().find(|(name, _)| name == wanted)?;
        Some(value)
    }
}

fn retries() -> RetryConfig {
    RetryConfig {
        backoff: BackoffConfig::default(),
        max_retries: RETRIES_MAX,
        retry_timeout: RETRIED_FOR,
    }
}

impl std::fmt::Debug for Buckets {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Buckets")
    }
}
