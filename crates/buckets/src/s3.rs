//! Clients of S3, and the ways in which AWS gives credentials to a workload.

use crate::{Buckets, OpenError, checksum::Checksums, retries};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key, AwsCredentialProvider};
use outrigger_calls::header_value;

/// The region of a location that names none, as in the tools of AWS.
const DEFAULT_REGION: &str = "us-east-1";
/// The library asks a container's credential service only with the content of a token file. The transport replaces that content.
const EMPTY_FILE: &str = "/dev/null";

impl Buckets {
    /// The credentials for AWS that the variables lead to: keys, a web identity (IRSA), the role of an ECS task, EKS Pod Identity
    /// or the role of an EC2 instance. Temporary ones are fetched at their first use, and renewed five minutes before they expire.
    ///
    /// # Errors
    /// If the variables name none, or only a part.
    pub fn aws_credentials(&self, region: &str) -> Result<AwsCredentialProvider, OpenError> {
        let mut s3 = self.s3_settings(region).with_s3_express(false);
        let mut transport = self.transport.clone();
        if let Some(endpoint) = self.variable("aws_ec2_metadata_service_endpoint")
            && s3.get_config_value(&Key::MetadataEndpoint).is_none()
        {
            s3 = s3.with_metadata_endpoint(endpoint.trim_end_matches('/'));
        }

        if let Some(url) = s3.get_config_value(&Key::ContainerCredentialsFullUri)
            && s3.get_config_value(&Key::ContainerAuthorizationTokenFile).is_none()
        {
            let token = self.variable("aws_container_authorization_token");
            let token = token.and_then(|token| header_value(token).ok());
            transport = transport.with_container_token(&url, token);
            s3 = s3.with_config(Key::ContainerAuthorizationTokenFile, EMPTY_FILE);
        }

        let has = |key| s3.get_config_value(&key).is_some();
        // Without any, the library would wait for the metadata service of EC2, wherever this runs.
        let has_credentials = has(Key::AccessKeyId)
            || has(Key::WebIdentityTokenFile) && has(Key::RoleArn)
            || has(Key::ContainerCredentialsRelativeUri)
            || has(Key::ContainerCredentialsFullUri)
            || has(Key::MetadataEndpoint);
        if !has_credentials {
            return Err(OpenError::NoCredentials(
                "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, the variables of a role, or on EC2 AWS_EC2_METADATA_SERVICE_ENDPOINT",
            ));
        }

        // The library gives out its sources of credentials only as a part of a bucket's client.
        let client = s3.with_http_connector(transport).with_bucket_name("unused").build()?;
        Ok(client.credentials().clone())
    }

    /// A client that lacks only its bucket. Its clones share their credentials.
    pub(crate) fn s3(&self, region: &str) -> Result<AmazonS3Builder, OpenError> {
        let credentials = self.aws_credentials(region)?;
        let s3 = self.s3_settings(region);
        let region = s3.get_config_value(&Key::Region).unwrap_or_else(|| DEFAULT_REGION.to_owned());
        let checksums = Checksums { credentials: credentials.clone(), region };
        let transport = self.transport.clone().with_checksums(checksums);
        Ok(s3.with_credentials(credentials).with_http_connector(transport))
    }

    fn s3_settings(&self, region: &str) -> AmazonS3Builder {
        let s3 = AmazonS3Builder::new().with_retry(retries()).with_disable_bulk_delete(true);
        let s3 = self.settings("aws_").fold(s3, |s3, (key, value)| s3.with_config(key, value));
        if region.is_empty() { s3 } else { s3.with_region(region) }
    }
}
