//! Tokens for Amazon MSK, signed with the keys of the component or with the credentials of the process.

use crate::{
    CONNECT_WITHIN, ConnectorContext,
    aws_signature::{Signer, sha256, timestamp},
};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use object_store::{
    StaticCredentialProvider,
    aws::{AwsCredential, AwsCredentialProvider},
};
use outrigger_buckets::{Buckets, OpenError};
use outrigger_kernel::World;
use outrigger_resources::{Issue, Settings};
use std::{sync::Arc, time::Duration};

/// How long a signature is valid.
const LIFETIME: Duration = Duration::from_secs(900);
/// A token ends with the temporary credentials that have signed it, and those are renewed only this long before their end.
const TEMPORARY_LIFETIME: Duration = Duration::from_secs(300);

/// The login at a cluster of MSK.
pub(super) struct Msk {
    /// Their lack is reported as a failed login, so that files can be checked where the credentials are not.
    credentials: Result<AwsCredentialProvider, Arc<OpenError>>,
    region: String,
}

/// Why no token can be signed.
#[derive(Debug, thiserror::Error)]
pub(super) enum MskError {
    #[error("{0}; or set accessKey and secretKey")]
    NoCredentials(Arc<OpenError>),
    #[error("AWS gives no credentials: {0}")]
    Provider(object_store::Error),
}

impl Msk {
    pub(super) fn read(settings: &Settings<'_>, context: &ConnectorContext) -> Result<Self, Issue> {
        let either = |new, old| settings.text(new).or(settings.text(old)).map(str::to_owned);
        if either("assumeRoleArn", "awsIamRoleArn").is_some() {
            let wanted = "to be left out: this build signs in with accessKey and secretKey, or with the credentials of its process";
            return Err(settings.malformed("assumeRoleArn", wanted));
        }

        let region = match either("region", "awsRegion") {
            Some(region) => region,
            None => settings.required("region")?.to_owned(),
        };
        let keys = either("accessKey", "awsAccessKey").zip(either("secretKey", "awsSecretKey"));
        let credentials = match keys {
            Some((key_id, secret_key)) => {
                let token = either("sessionToken", "awsSessionToken");
                let provider =
                    StaticCredentialProvider::new(AwsCredential { key_id, secret_key, token });
                Ok(Arc::new(provider) as AwsCredentialProvider)
            }
            None => Buckets::from_environment(CONNECT_WITHIN, &context.world)
                .aws_credentials(&region)
                .map_err(Arc::new),
        };
        Ok(Self { credentials, region })
    }

    /// A new token and its lifetime.
    pub(super) async fn token(&self, world: &dyn World) -> Result<(String, Duration), MskError> {
        let provider = self.credentials.clone().map_err(MskError::NoCredentials)?;
        let credential = provider.get_credential().await.map_err(MskError::Provider)?;
        let signer = Signer {
            access_key: credential.key_id.clone(),
            secret_key: credential.secret_key.clone(),
            region: self.region.clone(),
        };
        let url = signed_url(&signer, credential.token.as_deref(), &timestamp(world.wall()));
        let lifetime = if credential.token.is_some() { TEMPORARY_LIFETIME } else { LIFETIME };
        Ok((URL_SAFE_NO_PAD.encode(url + "&User-Agent=outrigger"), lifetime))
    }
}

/// What MSK takes as proof of an identity: a presigned request for the action `kafka-cluster:Connect`.
fn signed_url(signer: &Signer, session_token: Option<&str>, time: &str) -> String {
    const SERVICE: &str = "kafka-cluster";
    let host = format!("kafka.{}.amazonaws.com", signer.region);
    let credential = escaped(&format!("{}/{}", signer.access_key, signer.scope(SERVICE, time)));
    let session = session_token.map(|token| format!("&X-Amz-Security-Token={}", escaped(token)));

    // Sorted by name.
    let query = format!(
        "Action=kafka-cluster%3AConnect&X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential={credential}\
         &X-Amz-Date={time}&X-Amz-Expires={}{}&X-Amz-SignedHeaders=host",
        LIFETIME.as_secs(),
        session.unwrap_or_default(),
    );
    let canonical = format!("GET\n/\n{query}\nhost:{host}\n\nhost\n{}", sha256(b""));
    format!("https://{host}/?{query}&X-Amz-Signature={}", signer.sign(SERVICE, time, &canonical))
}

/// `text` with all but the unreserved characters percent-encoded.
fn escaped(text: &str) -> String {
    super::metadata::escaped(text).replace('+', "%20")
}

#[cfg(test)]
mod tests {
    use super::{Engine, Msk, Signer, TEMPORARY_LIFETIME, URL_SAFE_NO_PAD, signed_url};
    use outrigger_buckets::Buckets;
    use outrigger_kernel::World;
    use std::{sync::Arc, time::Duration};

    #[tokio::test(start_paused = true)]
    async fn temporary_credentials_of_the_process_sign_a_token_that_does_not_outlast_them() {
        let world: Arc<dyn World> = outrigger_sim::SimWorld::new(1);
        let with = |variables: &[(&str, &str)]| {
            let variables =
                variables.iter().map(|&(name, value)| (name.to_owned(), value.to_owned()));
            let credentials = Buckets::new(variables, Duration::MAX, &world)
                .aws_credentials("eu-west-1")
                .map_err(Arc::new);
            Msk { credentials, region: "eu-west-1".to_owned() }
        };

        let session = [
            ("AWS_ACCESS_KEY_ID", "role"),
            ("AWS_SECRET_ACCESS_KEY", "secret"),
            ("AWS_SESSION_TOKEN", "session"),
        ];
        let (token, lifetime) = with(&session).token(&*world).await.unwrap();
        let url = String::from_utf8(URL_SAFE_NO_PAD.decode(token).unwrap()).unwrap();
        assert!(
            url.contains("Credential=role%2F") && url.contains("Security-Token=session"),
            "{url}"
        );
        assert_eq!(lifetime, TEMPORARY_LIFETIME);
        assert!(with(&[]).token(&*world).await.unwrap_err().to_string().contains("no credentials"));
    }

    /// The signature is what Amazon's `aws-msk-iam-sasl-signer-python` 1.0.2 makes of the same input.
    #[test]
    fn a_token_for_msk_is_signed_as_amazon_signs_it() {
        let [access_key, secret_key, region] =
            ["example", "secret/key", "eu-west-1"].map(str::to_owned);
        let signer = Signer { access_key, secret_key, region };
        let url = signed_url(&signer, Some("a b/c+d="), "20130524T000000Z");
        let signature = "19bab3f84e430cfbf79a210618434c3baca24f0e45c050d71be5a0828c107296";
        assert!(url.starts_with("https://kafka.eu-west-1.amazonaws.com/?Action="), "{url}");
        assert!(url.ends_with(&format!("&X-Amz-Signature={signature}")), "{url}");
    }
}
