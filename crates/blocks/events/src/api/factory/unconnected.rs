//! [`Unconnected`]: an external broker in a dry run.

use crate::{ExternalBroker, NewMessage, PublishError, Reader, SubscribeError};
use outrigger_kernel::{BoxFuture, Deadline};
use std::{future::ready, sync::Arc};

const WHY: &str = "a dry run connects to no broker";

/// It takes no event. A real connection could publish stored events, or take the session of the running app.
pub(super) struct Unconnected;

impl ExternalBroker for Unconnected {
    fn publish<'a>(
        &'a self,
        _: &'a str,
        _: Vec<NewMessage>,
        _: Deadline,
    ) -> BoxFuture<'a, Result<(), PublishError>> {
        Box::pin(ready(Err(PublishError::Unavailable(WHY.to_owned()))))
    }

    fn read<'a>(
        &'a self,
        _: &'a str,
        _: &'a str,
        _: &'a str,
    ) -> BoxFuture<'a, Result<Arc<dyn Reader>, SubscribeError>> {
        Box::pin(ready(Err(SubscribeError::External(WHY.to_owned()))))
    }
}
