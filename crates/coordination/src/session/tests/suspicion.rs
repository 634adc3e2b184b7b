//! Sessions when their process suspects itself, or the store is unavailable.

use super::{SECOND, fixture};
use crate::{Groups, Joining, Running, SessionRenewer};
use outrigger_kernel::World;
use std::{sync::atomic::Ordering::SeqCst, time::Duration};

#[tokio::test(start_paused = true)]
async fn unconfirmed_session_is_lost_early_after_a_suspicion() {
    let f = fixture();
    let renewer = SessionRenewer::new(f.sessions.clone());
    let kept = renewer.open("worker", 10 * SECOND, f.within(SECOND)).await.unwrap();
    // The session is confirmed at once, although no renewal is due, and stays valid.
    f.store.commits.lock().clear();
    f.sessions.suspect();
    f.world.sleep(SECOND / 10).await;
    assert_eq!(f.store.commits.lock().len(), 1);
    f.world.sleep(2 * SECOND).await;
    assert!(kept.is_alive());

    f.store.unavailable.store(true, SeqCst);
    let began = f.world.mono();
    let suspecting = async {
        f.world.sleep(SECOND / 10).await;
        f.sessions.suspect();
    };
    tokio::join!(kept.lost(), suspecting);
    assert_eq!(f.world.mono().since(began), SECOND / 10 + 2 * SECOND);
    assert!(!kept.is_alive() && f.is_alive(kept.id()).await);
}

#[tokio::test(start_paused = true)]
async fn member_is_told_to_stop_before_its_session_expires() {
    let f = fixture();
    let groups = Groups::of(f.sessions.clone());
    let lifetime = 4 * SECOND;
    let mut joining = Joining { lifetime, ..Joining::new("g", "m") };
    let first = groups.join(&joining, SECOND, f.within(SECOND)).await.unwrap();
    let running = Running { slot: first.start[0].slot, epoch: first.start[0].epoch };
    (joining.session, joining.running) = (Some(first.session.clone()), vec![running]);
    let sent_at = f.world.mono();
    groups.join(&joining, Duration::ZERO, f.within(SECOND)).await.unwrap();

    // The member works for a while, and calls when little of its lease is left.
    f.store.unavailable.store(true, SeqCst);
    f.world.sleep(3 * SECOND).await;
    let assignment = groups.join(&joining, SECOND, f.within(30 * SECOND)).await.unwrap();
    assert_eq!((&assignment.stop, assignment.start.len()), (&vec![running], 0));
    assert_eq!(f.world.mono().since(sent_at), lifetime / 10 * 9);
    assert!(f.is_alive(&first.session).await, "others could have taken over");

    // A member without running slots gets the error.
    joining.running.clear();
    groups.join(&joining, SECOND, f.within(SECOND)).await.unwrap_err();
    f.store.unavailable.store(false, SeqCst);
    let again = groups.join(&joining, SECOND, f.within(SECOND)).await.unwrap();
    assert_eq!(again.start.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_heartbeat_is_answered_before_the_lifetime_ends() {
    let f = fixture();
    let session = f.sessions.open("worker", 10 * SECOND, f.within(SECOND)).await.unwrap();
    f.world.sleep(5 * SECOND).await;
    f.store.unavailable.store(true, SeqCst);
    let began = f.world.mono();
    let refused = f.sessions.renew(&session.id, f.within(60 * SECOND)).await.unwrap_err();
    assert_eq!(f.world.mono().since(began), 4 * SECOND, "{refused}");

    // A suspicion shortens the lease, and here the wall clock that jumped ends it.
    f.store.unavailable.store(false, SeqCst);
    f.sessions.renew(&session.id, f.within(SECOND)).await.unwrap();
    f.store.unavailable.store(true, SeqCst);

    let began = f.world.mono();
    let suspecting = async {
        f.world.sleep(SECOND).await;
        f.world.jump_wall(8_500);
        f.sessions.suspect();
    };
    let renewing = f.sessions.renew(&session.id, f.within(60 * SECOND));
    assert!(tokio::join!(renewing, suspecting).0.is_err());
    assert_eq!(f.world.mono().since(began), SECOND + SECOND / 2);
}

#[tokio::test(start_paused = true)]
async fn a_clock_that_is_set_back_keeps_no_session_for_longer() {
    let f = fixture();
    let dead = f.sessions.open("worker", 10 * SECOND, f.within(SECOND)).await.unwrap();
    f.world.jump_wall(-3_600_000);
    let late = f.sessions.open("worker", 10 * SECOND, f.within(SECOND)).await.unwrap();
    f.world.sleep(9 * SECOND).await;
    assert!(f.is_alive(&dead.id).await && f.is_alive(&late.id).await);
    f.world.sleep(3 * SECOND).await;
    assert!(!f.is_alive(&dead.id).await && !f.is_alive(&late.id).await);
}
