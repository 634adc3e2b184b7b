//! An app as a consumer: it gets a single event at once, and a batch in the requests that `batch.rs` forms.

use super::delivery::{Context, NO_STATUS, Transport};
use crate::consumer::{Consumer, Delivery, Verdict};
use outrigger_kernel::BoxFuture;

/// An app as a consumer of one subscription.
#[derive(Debug)]
pub(super) struct AppConsumer<T> {
    pub(super) context: Context,
    pub(super) transport: T,
}

impl<T: Transport> AppConsumer<T> {
    pub(super) async fn deliver_one(&self, delivery: Delivery) -> Verdict {
        match self.context.open(delivery) {
            Ok(event) => {
                let mut verdicts =
                    self.context.request(&self.transport, std::slice::from_ref(&event)).await;
                verdicts.pop().unwrap_or_else(|| Verdict::retry(NO_STATUS))
            }
            Err(verdict) => verdict,
        }
    }
}

impl<T: Transport> Consumer for AppConsumer<T> {
    fn deliver(&self, mut batch: Vec<Delivery>) -> BoxFuture<'_, Vec<Verdict>> {
        if batch.len() == 1
            && let Some(only) = batch.pop()
        {
            return Box::pin(async move { vec![self.deliver_one(only).await] });
        }
        Box::pin(super::batch::deliver(&self.context, &self.transport, batch))
    }
}
