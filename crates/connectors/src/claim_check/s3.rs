//! Blobs as objects behind the S3 protocol, with requests signed by AWS Signature Version 4.

use super::STORE;
use crate::{
    CONNECT_WITHIN, ConnectorContext,
    aws_signature::{Signer, sha256, timestamp},
};
use bytes::Bytes;
use http::{Method, Request, StatusCode, Uri, header::AUTHORIZATION};
use outrigger_calls::{Base, OutboundClient, OutboundSettings, Timeouts, body};
use outrigger_events::{BlobStore, limits::MESSAGE_BYTES_MAX};
use outrigger_kernel::{BoxFuture, Deadline, World};
use outrigger_resources::{Issue, Settings};
use std::{error::Error, fmt, sync::Arc, time::Duration};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
/// How much of an error document is searched for its code.
const ERROR_BYTES_MAX: usize = 1024;

pub(super) struct Bucket {
    /// Scheme and authority.
    origin: Base,
    host: String,
    /// The path before the names of objects, without a trailing slash.
    prefix: String,
    signer: Signer,
    session_token: Option<String>,
    client: Arc<OutboundClient>,
    world: Arc<dyn World>,
}

impl Bucket {
    pub(super) fn open(
        url: &str,
        settings: &Settings<'_>,
        context: &ConnectorContext,
    ) -> Result<Self, Issue> {
        let (origin, host, prefix) = locate(url).ok_or_else(|| {
            let why = "expected a folder, or a URL such as https://host/bucket/prefix with only letters, digits and -._/ in its path";
            settings.unusable(STORE, why)
        })?;
        let signer = Signer {
            access_key: settings.required("claimCheckAccessKey")?.trim().to_owned(),
            secret_key: settings.required("claimCheckSecretKey")?.trim().to_owned(),
            region: settings.text("claimCheckRegion").unwrap_or("us-east-1").to_owned(),
        };
        let session_token =
            settings.text("claimCheckSessionToken").map(|token| token.trim().to_owned());
        let outbound =
            OutboundSettings { connect_timeout: CONNECT_WITHIN, ..OutboundSettings::default() };
        let world = Arc::clone(&context.world);
        let client = OutboundClient::new(outbound, Arc::clone(&world));
        Ok(Self { origin, host, prefix, signer, session_token, client, world })
    }

    /// The body of the response; `None` if there is no such object to read or delete.
    async fn request(
        &self,
        method: Method,
        name: &str,
        data: Bytes,
    ) -> Result<Option<Bytes>, String> {
        let sent = self.send(&method, name, data).await;
        let (status, content) = sent.map_err(|error| format!("{self:?}: {error}"))?;
        if status.is_success() {
            return Ok(Some(content));
        }
        // The rest of the document may repeat credentials.
        let text = String::from_utf8_lossy(&content[..content.len().min(ERROR_BYTES_MAX)]);
        let code = text.split_once("<Code>").and_then(|(_, rest)| rest.split('<').next());
        match code.unwrap_or("no error code") {
            "NoSuchKey" if method != Method::PUT => Ok(None),
            code => Err(format!("{self:?} answered {method} with {status} ({code})")),
        }
    }

    async fn send(
        &self,
        method: &Method,
        name: &str,
        data: Bytes,
    ) -> Result<(StatusCode, Bytes), Box<dyn Error + Send + Sync>> {
        let path = format!("{}/{name}", self.prefix);
        let hashed = data.clone();
        let hash = tokio::task::spawn_blocking(move || sha256(&hashed)).await?;
        let time = timestamp(self.world.wall());
        let mut headers =
            vec![("host", &*self.host), ("x-amz-content-sha256", &hash), ("x-amz-date", &time)];
        headers.extend(self.session_token.as_deref().map(|token| ("x-amz-security-token", token)));
        let authorization = authorization(&self.signer, method, &path, &headers, &hash, &time);
        let mut request =
            Request::builder().method(method).uri(path).header(AUTHORIZATION, authorization);
        for (name, value) in headers {
            request = request.header(name, value);
        }
        let request = request.body(body::full(data))?;
        let due = Deadline::after(&*self.world, REQUEST_TIMEOUT);
        let timeouts = Timeouts::until(due).end_by(due);
        let response = self.client.send(&self.origin, None, request, timeouts).await?;
        Ok((response.status(), body::collect(response.into_body(), MESSAGE_BYTES_MAX).await?))
    }
}

impl BlobStore for Bucket {
    fn put<'a>(&'a self, name: &'a str, data: Bytes) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move { self.request(Method::PUT, name, data).await.map(drop) })
    }

    fn get<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<Bytes>, String>> {
        Box::pin(self.request(Method::GET, name, Bytes::new()))
    }

    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move { self.request(Method::DELETE, name, Bytes::new()).await.map(drop) })
    }
}

impl fmt::Debug for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.host, self.prefix)
    }
}

/// Origin, host and path of `url`, if the path is its own canonical form.
fn locate(url: &str) -> Option<(Base, String, String)> {
    let uri: Uri = url.parse().ok().filter(|_| !url.contains(['@', '?', '#']))?;
    let scheme = uri.scheme_str().filter(|scheme| matches!(*scheme, "http" | "https"))?;
    let (host, path) = (uri.authority()?.to_string(), uri.path().trim_end_matches('/'));
    let origin = Base::parse(&format!("{scheme}://{host}")).ok()?;
    let is_plain = path.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._/".contains(&byte));
    is_plain.then(|| (origin, host, path.to_owned()))
}

/// The `Authorization` header of a request without a query. `headers` are sorted and in lower case.
fn authorization(
    signer: &Signer,
    method: &Method,
    path: &str,
    headers: &[(&str, &str)],
    body_hash: &str,
    time: &str,
) -> String {
    let names = headers.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(";");
    let lines: String =
        headers.iter().flat_map(|(name, value)| [*name, ":", value, "\n"]).collect();
    let canonical = format!("{method}\n{path}\n\n{lines}\n{names}\n{body_hash}");
    let (access_key, scope) = (&signer.access_key, signer.scope("s3", time));
    let signature = signer.sign("s3", time, &canonical);
    format!(
        "AWS4-HMAC-SHA256 Credential={access_key}/{scope},SignedHeaders={names},Signature={signature}"
    )
}

#[cfg(test)]
mod tests {
    use super::{Method, Signer, authorization, locate, sha256};

    /// The example "GET Object" of Amazon's documentation.
    #[test]
    fn the_signature_matches_the_published_example() {
        let signer = Signer {
            access_key: "example".to_owned(),
            secret_key: "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY".to_owned(),
            region: "us-east-1".to_owned(),
        };
        let (hash, time) = (sha256(b""), "20130524T000000Z");
        let headers = [
            ("host", "examplebucket.s3.amazonaws.com"),
            ("range", "bytes=0-9"),
            ("x-amz-content-sha256", &hash),
            ("x-amz-date", time),
        ];
        let header = authorization(&signer, &Method::GET, "/test.txt", &headers, &hash, time);
        assert!(
            header.ends_with("=f0e8bdb87c964420e857bd35b5d6ed310bd44f0170aba48dd91039c6036bdb41"),
            "{header}"
        );
    }

    #[test]
    fn only_plain_http_urls_are_accepted() {
        let (_, host, path) = locate("http://host:9000/bucket/a/").unwrap();
        assert_eq!((&*host, &*path), ("host:9000", "/bucket/a"));
        for url in ["s3://bucket", "http://a:b@host/c", "http://host/a?b", "http://host/a+b", "://"]
        {
            assert!(locate(url).is_none(), "{url}");
        }
    }
}
