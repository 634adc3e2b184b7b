//! The stored ledgers of shared rate limits: shares are renewed and released, each step in one transaction.

use super::{
    LimitName,
    tables::{LEDGERS, LedgerRow},
};
use outrigger_kernel::{Deadline, Wall};
use outrigger_keyspace::{Space, StoreFault, TransactError, Tx};
use outrigger_resilience::{Grant, LedgerDamaged, ShareLedger, ShareTerms};
use std::time::Duration;

/// How long a row outlives its last lease.
const ROW_KEPT: Duration = Duration::from_secs(60);

/// Why shares could not be renewed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum LedgerError {
    #[error(transparent)]
    Store(StoreFault),
    #[error(transparent)]
    Damaged(LedgerDamaged),
}

impl<T: Into<StoreFault>> From<T> for LedgerError {
    fn from(fault: T) -> Self {
        Self::Store(fault.into())
    }
}

/// One node's request for a share.
#[derive(Clone, Debug)]
pub(super) struct ShareRequest {
    pub(super) name: LimitName,
    pub(super) node: u64,
    pub(super) demand_milli: u64,
    pub(super) terms: ShareTerms,
}

/// The ledgers of a key space.
#[derive(Clone, Debug)]
pub(super) struct Ledgers {
    space: Space,
}

impl Ledgers {
    pub(super) fn new(space: Space) -> Self {
        Self { space }
    }

    /// Renews all shares in one transaction. Returns the grants, in the same order.
    pub(super) async fn renew(
        &self,
        requests: &[ShareRequest],
        deadline: Deadline,
    ) -> Result<Vec<Grant>, LedgerError> {
        let body = async |tx: Tx| {
            // Allowed even in a full store: the write is small, and calls are waiting for it.
            tx.making_room();
            let mut grants = Vec::with_capacity(requests.len());
            for request in requests {
                let mut ledger = read(&tx, &request.name).await?;
                let at = self.space.now();
                grants.push(ledger.renew(request.node, request.demand_milli, &request.terms, at));
                write(&tx, &request.name, &ledger, at.plus(request.terms.lease));
            }
            Ok(grants)
        };
        let done = self.space.transact(deadline, body).await;
        Ok(done.map_err(TransactError::into_error)?.0)
    }

    /// Releases shares.
    pub(super) async fn release(
        &self,
        shares: &[(LimitName, u64)],
        deadline: Deadline,
    ) -> Result<(), LedgerError> {
        let body = async |tx: Tx| {
            tx.making_room();
            for (name, node) in shares {
                let mut ledger = read(&tx, name).await?;
                ledger.release(*node);
                if ledger.nodes() == 0 {
                    tx.delete(&LEDGERS, &key(name));
                } else {
                    write(&tx, name, &ledger, self.space.now());
                }
            }
            Ok(())
        };
        self.space.transact(deadline, body).await.map_err(TransactError::into_error)?;
        Ok(())
    }
}

fn key(name: &LimitName) -> (String, String) {
    (name.namespace.clone(), name.name.clone())
}

async fn read(tx: &Tx, name: &LimitName) -> Result<ShareLedger, TransactError<LedgerError>> {
    let row = tx.get(&LEDGERS, &key(name)).await?;
    let shares = row.map(|(row, _)| row.shares).unwrap_or_default();
    ShareLedger::decode(&shares)
        .map_err(|error| TransactError::Refused(LedgerError::Damaged(error)))
}

fn write(tx: &Tx, name: &LimitName, ledger: &ShareLedger, until: Wall) {
    let row = LedgerRow { shares: ledger.encode() };
    tx.put(&LEDGERS, &key(name), &row, Some(until.plus(ROW_KEPT)));
}
