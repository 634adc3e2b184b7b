//! Adds `Content-MD5` to uploads to S3. A bucket with Object Lock refuses an upload without a checksum.
//!
//! The library can only send the newer `x-amz-checksum-*`, which several compatible servers refuse. The header must be signed, so
//! the request is signed again.

use base64::{Engine, prelude::BASE64_STANDARD};
use http::{HeaderValue, Method, header::AUTHORIZATION};
use http_body_util::BodyExt;
use md5::{Digest, Md5};
use object_store::{
    aws::{AwsAuthorizer, AwsCredentialProvider},
    client::HttpRequest,
};
use outrigger_calls::{BoxError, header_value};

const CONTENT_MD5: &str = "content-md5";
/// The hash of the payload that the signature covers, in hexadecimal digits, or `UNSIGNED-PAYLOAD`.
const CONTENT_SHA256: &str = "x-amz-content-sha256";
/// Marks a request to a directory bucket, which knows neither MD5 nor Object Lock.
const EXPRESS_TOKEN: &str = "x-amz-s3session-token";

/// What the uploads of one client are signed with.
pub(crate) struct Checksums {
    pub(crate) credentials: AwsCredentialProvider,
    pub(crate) region: String,
}

impl Checksums {
    /// Adds the checksum to `request`, if that is a signed upload.
    pub(crate) async fn add_to(&self, request: &mut HttpRequest) -> Result<(), BoxError> {
        let headers = request.headers();
        if request.method() != Method::PUT
            || !headers.contains_key(AUTHORIZATION)
            || headers.contains_key(EXPRESS_TOKEN)
        {
            return Ok(());
        }
        let sha256 = headers.get(CONTENT_SHA256).and_then(from_hex);

        let mut md5 = Md5::new();
        let mut body = request.body().clone();
        while let Some(frame) = body.frame().await {
            if let Some(bytes) = frame?.data_ref() {
                md5.update(bytes);
            }
        }
        let checksum = header_value(BASE64_STANDARD.encode(md5.finalize()))?;
        request.headers_mut().insert(CONTENT_MD5, checksum);

        let credential = self.credentials.get_credential().await?;
        request.headers_mut().remove(AUTHORIZATION);
        AwsAuthorizer::new(&credential, "s3", &self.region)
            .with_sign_payload(sha256.is_some())
            .try_authorize(request, sha256.as_deref())?;
        Ok(())
    }
}

fn from_hex(digits: &HeaderValue) -> Option<Vec<u8>> {
    let byte = |pair| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok();
    digits.as_bytes().chunks(2).map(byte).collect()
}
