//! Leases after a restore.

use super::{Fixture, SECOND, fixture, request, shared};
use crate::{
    Fence,
    lock::{LockError, LockRequest, Mode, Released},
    revoke_leases,
};
use outrigger_kernel::World;
use outrigger_keyspace::Tx;

impl Fixture {
    async fn admits(&self, resource: &str, token: u64) -> bool {
        let body = async |tx: Tx| {
            Fence::lock(self.locks.clone(), resource, token).holds::<LockError>(&tx).await
        };
        self.locks.transact(self.within(SECOND), body).await.unwrap()
    }
}

#[tokio::test(start_paused = true)]
async fn a_revoked_lock_has_no_valid_token_and_stays_taken_until_it_expires() {
    let f = fixture();
    let session = f.locks.open_session("worker", 10 * SECOND, f.within(SECOND)).await.unwrap();
    let requests = [
        request("plain", "a"),
        request("renewed", "a"),
        shared("shared", "a"),
        LockRequest { mode: Mode::Permit { of: 1 }, ..request("permit", "a") },
        LockRequest { session: Some(session.id.clone()), ..request("session", "a") },
    ];

    let mut tokens = Vec::new();
    for request in &requests {
        tokens.push(f.try_acquire(request).await.unwrap().token);
    }
    f.locks.renew("renewed", "a", None, 10 * SECOND, f.within(SECOND)).await.unwrap().unwrap();

    revoke_leases(&f.locks.space).await.unwrap();
    assert!(f.locks.sessions().renew(&session.id, f.within(SECOND)).await.is_err());
    for (LockRequest { resource, .. }, token) in requests.iter().zip(&tokens) {
        assert!(!f.admits(resource, *token).await, "{resource}");
        let renewed = f.locks.renew(resource, "a", None, SECOND, f.within(SECOND)).await;
        assert!(renewed.unwrap().is_none(), "{resource}");
        assert!(f.try_acquire(&request(resource, "b")).await.is_none(), "{resource}");
    }
    f.world.sleep(11 * SECOND).await;
    for (LockRequest { resource, .. }, token) in requests.iter().zip(&tokens) {
        assert!(f.try_acquire(&request(resource, "b")).await.unwrap().token > *token);
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_former_owner_releases_a_revoked_lock_and_nobody_waits_for_it() {
    let f = fixture();
    f.try_acquire(&request("r", "a")).await.unwrap();
    let _waiter = f.wait_in_queue(request("r", "b")).await;
    // The second time is the restore of a backup of the restored store.
    revoke_leases(&f.locks.space).await.unwrap();
    revoke_leases(&f.locks.space).await.unwrap();
    assert_eq!(f.waiting("r").await, Vec::<String>::new());
    assert_eq!(f.release("r", "c").await, Released::HeldByOthers);
    assert_eq!(f.release("r", "a").await, Released::Free);
}
