//! Blobs as objects behind the S3 protocol.

use super::STORE;
use crate::ConnectorContext;
use bytes::Bytes;
use object_store::{Error, ObjectStore, ObjectStoreExt};
use outrigger_buckets::{Buckets, OpenError};
use outrigger_events::{BlobStore, ConnectorError};
use outrigger_kernel::BoxFuture;
use outrigger_resources::{Issue, Settings};
use std::{fmt, sync::Arc, time::Duration};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
const ACCESS_KEY: &str = "claimCheckAccessKey";
const SECRET_KEY: &str = "claimCheckSecretKey";

pub(super) struct Bucket {
    location: String,
    objects: Arc<dyn ObjectStore>,
}

impl Bucket {
    pub(super) fn open(
        url: &str,
        settings: &Settings<'_>,
        context: &ConnectorContext,
    ) -> Result<Self, Issue> {
        let location =
            format!("{url}#{}", settings.text("claimCheckRegion").unwrap_or("us-east-1"));
        match buckets(settings, context)?.open(&location) {
            Ok(objects) if url.to_ascii_lowercase().starts_with("http") && !url.contains('#') => {
                Ok(Self { location, objects })
            }
            Err(OpenError::NoCredentials(variables)) => {
                let why = format!("it needs {ACCESS_KEY} and {SECRET_KEY}; or set {variables}");
                Err(settings.unusable(STORE, &why))
            }
            _ => Err(settings
                .unusable(STORE, "expected a folder, or a URL such as https://host/bucket/prefix")),
        }
    }
}

/// With the keys of the component; without any, with the credentials of the process, such as the role of its pod.
fn buckets(settings: &Settings<'_>, context: &ConnectorContext) -> Result<Buckets, Issue> {
    if settings.text(ACCESS_KEY).is_none() && settings.text(SECRET_KEY).is_none() {
        return Ok(Buckets::from_environment(REQUEST_TIMEOUT, &context.world));
    }
    let credentials = [
        ("AWS_ACCESS_KEY_ID", settings.required(ACCESS_KEY)?),
        ("AWS_SECRET_ACCESS_KEY", settings.required(SECRET_KEY)?),
        ("AWS_SESSION_TOKEN", settings.text("claimCheckSessionToken").unwrap_or_default()),
    ];
    let credentials =
        credentials.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned()));
    Ok(Buckets::new(credentials, REQUEST_TIMEOUT, &context.world))
}

/// `None` for an object that does not exist. A missing bucket has the same status, but is an outage.
fn if_found<T>(result: Result<T, Error>) -> Result<Option<T>, ConnectorError> {
    match result {
        Err(Error::NotFound { source, .. }) if source.to_string().ends_with("NoSuchKey") => {
            Ok(None)
        }
        result => result.map(Some).map_err(ConnectorError::new),
    }
}

impl BlobStore for Bucket {
    fn put<'a>(&'a self, name: &'a str, data: Bytes) -> BoxFuture<'a, Result<(), ConnectorError>> {
        Box::pin(async move {
            self.objects.put(&name.into(), data.into()).await.map(drop).map_err(ConnectorError::new)
        })
    }

    fn get<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<Bytes>, ConnectorError>> {
        let reading = async move { self.objects.get(&name.into()).await?.bytes().await };
        Box::pin(async { if_found(reading.await) })
    }

    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), ConnectorError>> {
        Box::pin(async move { if_found(self.objects.delete(&name.into()).await).map(drop) })
    }

    fn location(&self) -> String {
        self.location.clone()
    }
}

impl fmt::Debug for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.location)
    }
}
