//! Secret stores that pluggable components offer.

use super::{
    channel::{CallFailure, Channel, MESSAGE_BYTES_MAX},
    connection::Link,
};
use outrigger_kernel::{BoxFuture, Deadline};
use outrigger_proto::components::v1::{self as pb, secret_store_client::SecretStoreClient};
use outrigger_secrets::{Metadata, Secret, SecretError, SecretStore};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tonic::Code;

/// Request timeout.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// A secret store behind a socket.
pub(crate) struct PluggableSecrets(pub(crate) Arc<Link>);

fn client(channel: Channel) -> SecretStoreClient<Channel> {
    SecretStoreClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX)
}

impl SecretStore for PluggableSecrets {
    fn get<'a>(
        &'a self,
        name: &'a str,
        metadata: &'a Metadata,
    ) -> BoxFuture<'a, Result<Secret, SecretError>> {
        let request = pb::GetSecretRequest { key: name.to_owned(), metadata: metadata.clone() };
        Box::pin(async move {
            let due = Deadline::after(&**self.0.world(), READ_TIMEOUT);
            let work = |channel| async move { client(channel).get(request).await };
            match self.0.call(due, work).await {
                Ok(response) => Ok(response.data),
                Err(CallFailure::Refused(status)) if status.code() == Code::NotFound => {
                    Err(SecretError::NotFound(name.to_owned()))
                }
                Err(failed) => Err(SecretError::Unreadable(failed.to_string())),
            }
        })
    }

    fn bulk<'a>(
        &'a self,
        metadata: &'a Metadata,
    ) -> BoxFuture<'a, Result<BTreeMap<String, Secret>, SecretError>> {
        let request = pb::BulkGetSecretRequest { metadata: metadata.clone() };
        Box::pin(async move {
            let due = Deadline::after(&**self.0.world(), READ_TIMEOUT);
            let work = |channel| async move { client(channel).bulk_get(request).await };
            let response = self.0.call(due, work).await;
            let response =
                response.map_err(|failed| SecretError::Unreadable(failed.to_string()))?;
            Ok(response.data.into_iter().map(|(name, secret)| (name, secret.secrets)).collect())
        })
    }
}
