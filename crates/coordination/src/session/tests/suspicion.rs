//! What becomes of sessions when the process that keeps them, or its store, is not to be relied on.

use super::{SECOND, fixture};
use crate::{Groups, Joining, Running, SessionRenewer};
use outrigger_kernel::World;
use std::{sync::atomic::Ordering::SeqCst, time::Duration};

#[tokio::test(start_paused = true)]
async fn what_is_not_confirmed_to_a_process_in_doubt_is_lost_early() {
    let f = fixture();
    let renewer = SessionRenewer::new(f.sessions.clone());
    let kept = renewer.open("worker", 10 * SECOND, f.within(SECOND)).await.unwrap();
    // Confirmed at once, though no renewal is due, and as good as before.
    f.store.commits.lock().unwrap().clear();
    f.sessions.suspect();
    f.world.sleep(SECOND / 10).await;
    assert_eq!(f.store.commits.lock().unwrap().len(), 1);
    f.world.sleep(2 * SECOND).await;
    assert!(kept.is_alive());

    f.store.away.store(true, SeqCst);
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
async fn a_member_is_told_to_stop_while_it_still_is_one() {
    let f = fixture();
    let groups = Groups::of(f.sessions.clone());
    let lifetime = 4 * SECOND;
    let mut joining = Joining { lifetime, ..Joining::new("g", "m") };
    let begun = groups.join(&joining, SECOND, f.within(SECOND)).await.unwrap();
    let running = Running { slot: begun.start[0].slot, epoch: begun.start[0].epoch };
    (joining.session, joining.running) = (Some(begun.session.clone()), vec![running]);
    let sent_at = f.world.mono();
    groups.join(&joining, Duration::ZERO, f.within(SECOND)).await.unwrap();

    // It works for a while, and asks when there is not much time left.
    f.store.away.store(true, SeqCst);
    f.world.sleep(3 * SECOND).await;
    let told = groups.join(&joining, SECOND, f.within(30 * SECOND)).await.unwrap();
    assert_eq!((&told.stop, told.start.len()), (&vec![running], 0));
    assert_eq!(f.world.mono().since(sent_at), lifetime / 10 * 9);
    assert!(f.is_alive(&begun.session).await, "others could have taken over");

    // Who has nothing to lose is told what is wrong.
    joining.running.clear();
    groups.join(&joining, SECOND, f.within(SECOND)).await.unwrap_err();
    f.store.away.store(false, SeqCst);
    let again = groups.join(&joining, SECOND, f.within(SECOND)).await.unwrap();
    assert_eq!(again.start.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_heartbeat_is_answered_before_the_lifetime_ends() {
    let f = fixture();
    let session = f.sessions.open("worker", 10 * SECOND, f.within(SECOND)).await.unwrap();
    f.world.sleep(5 * SECOND).await;
    f.store.away.store(true, SeqCst);
    let began = f.world.mono();
    let refused = f.sessions.renew(&session.id, f.within(60 * SECOND)).await.unwrap_err();
    assert_eq!(f.world.mono().since(began), 4 * SECOND, "{refused}");

    // In suspect, it has less time; and the clock that was set is the one that ends it.
    f.store.away.store(false, SeqCst);
    f.sessions.renew(&session.id, f.within(SECOND)).await.unwrap();
    f.store.away.store(true, SeqCst);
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
