//! Redis as an output binding: single keys with plain values.

use super::{RedisClient, RedisFault};
use outrigger_bindings::{BindingError, Output, Request, Response};
use outrigger_kernel::{BoxFuture, Deadline, World, within};
use redis::cmd;
use std::sync::Arc;

/// A Redis output binding.
pub(crate) struct RedisBinding {
    client: RedisClient,
    world: Arc<dyn World>,
}

impl RedisBinding {
    pub(crate) fn new(client: RedisClient, world: Arc<dyn World>) -> Self {
        Self { client, world }
    }

    async fn execute(&self, request: &Request) -> Result<Response, BindingError> {
        let key = request.entry("key").filter(|key| !key.is_empty());
        let key = key.ok_or_else(|| BindingError::Invalid("metadata.key is missing".to_owned()))?;
        let ttl = match request.entry("ttlInSeconds").filter(|text| !text.is_empty()) {
            None => None,
            Some(text) => {
                Some(text.trim().parse().ok().filter(|ttl: &u32| *ttl > 0).ok_or_else(|| {
                    BindingError::Invalid("ttlInSeconds is not a whole number above 0".to_owned())
                })?)
            }
        };

        let mut response = Response::default();
        match request.operation.as_str() {
            "create" => {
                let mut set = cmd("SET");
                set.arg(key).arg(&request.data[..]);
                if let Some(ttl) = ttl {
                    set.arg("EX").arg(ttl);
                }
                self.client.write::<()>(&set).await?;
            }
            "get" => {
                let stored: Option<Vec<u8>> = if takes_value(request) {
                    self.client.write(cmd("GETDEL").arg(key)).await?
                } else {
                    self.client.read(cmd("GET").arg(key)).await?
                };
                response.data = stored.map(Into::into);
            }
            "delete" => self.client.write::<()>(cmd("DEL").arg(key)).await?,
            "increment" => {
                self.client.write::<()>(cmd("INCR").arg(key)).await?;
                if let Some(ttl) = ttl {
                    let expiry = self.client.write::<()>(cmd("EXPIRE").arg(key).arg(ttl)).await;
                    // The key has been incremented, so the request must not be retried.
                    expiry.map_err(RedisFault::after_write)?;
                }
            }
            other => {
                let supported = self.operations().join(", ");
                return Err(BindingError::Invalid(format!(
                    "there is no operation {other:?}: use {supported}"
                )));
            }
        }
        Ok(response)
    }
}

/// Whether `request` deletes the value that it reads.
fn takes_value(request: &Request) -> bool {
    request.operation == "get" && request.entry("delete") == Some("true")
}

impl Output for RedisBinding {
    fn operations(&self) -> Vec<&'static str> {
        vec!["create", "get", "delete", "increment"]
    }

    fn is_repeatable(&self, request: &Request) -> bool {
        request.operation != "increment" && !takes_value(request)
    }

    fn invoke(
        &self,
        request: Request,
        due: Deadline,
    ) -> BoxFuture<'_, Result<Response, BindingError>> {
        Box::pin(async move {
            let timed_out = || BindingError::Unknown("Redis did not answer in time".to_owned());
            within(&*self.world, due, self.execute(&request))
                .await
                .unwrap_or_else(|_| Err(timed_out()))
        })
    }
}

impl From<RedisFault> for BindingError {
    fn from(fault: RedisFault) -> Self {
        let message = fault.to_string();
        if fault.is_uncertain() {
            Self::Unknown(message)
        } else if fault.is_transient() {
            Self::Unavailable(message)
        } else {
            Self::Failed(message)
        }
    }
}
