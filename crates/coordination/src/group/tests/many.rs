//! The cost of a group with many members.

use super::{SECOND, Worker, fixture};
use crate::{
    Locks,
    group::{GroupError, MEMBERS_MAX},
};
use futures_util::future::join_all;
use outrigger_kernel::World;
use std::sync::{Arc, atomic::Ordering};

/// How often the store is read until `members` that start together have their slots.
async fn reads_until_settled(members: usize) -> usize {
    let f = fixture(members as u64);
    let read = f.groups.last_reads.of("g");
    let slots = 2 * members as u32;
    let mut workers: Vec<Worker> =
        (0..members).map(|at| Worker::new(&format!("w{at}"), slots)).collect();
    f.world.sleep(SECOND).await;

    let began = f.world.mono();
    join_all(workers.iter_mut().map(|worker| async {
        while worker.running.len() < 2 {
            worker.call(&f, SECOND).await.unwrap();
        }
    }))
    .await;
    let took = f.world.mono().since(began);
    assert!(took < 2 * SECOND, "{members} members settled after {took:?}");

    let status = f.status().await;
    assert!(status.members.iter().all(|member| member.slots == 2));
    read.reads.load(Ordering::SeqCst)
}

#[tokio::test(start_paused = true)]
async fn concurrent_members_share_one_read() {
    let few = reads_until_settled(10).await;
    let many = reads_until_settled(80).await;
    assert!(many <= 2 * few + 10, "{few} reads for 10 members, {many} for 80");
}

/// Each request of a worker calls `Locks::groups` anew.
#[test]
fn the_groups_of_a_lock_store_share_their_reads() {
    let locks = Locks::new(fixture(5).groups.space.clone(), "groups");
    let [one, two] = [(); 2].map(|()| locks.groups().last_reads.of("g"));
    assert!(Arc::ptr_eq(&one, &two));
}

#[tokio::test(start_paused = true)]
async fn concurrent_joins_respect_the_member_limit() {
    let f = fixture(4);
    f.world.sleep(SECOND).await;
    let mut workers: Vec<Worker> =
        (0..MEMBERS_MAX + 1).map(|at| Worker::new(&format!("w{at}"), 8)).collect();
    let joined = join_all(workers.iter_mut().map(|worker| worker.call(&f, SECOND / 4))).await;
    let refused: Vec<_> = joined.iter().filter_map(|result| result.as_ref().err()).collect();
    assert_eq!(refused, [&GroupError::Full]);
}

#[tokio::test(start_paused = true)]
async fn members_that_leave_at_once_do_not_wait_for_each_other() {
    let f = fixture(3);
    let mut workers: Vec<Worker> = (0..40).map(|at| Worker::new(&format!("w{at}"), 80)).collect();
    f.work(&mut workers, 2 * SECOND).await;
    let rest = workers.split_off(20);
    join_all(workers.iter().map(|worker| async {
        let session = worker.joining.session.as_ref().unwrap();
        assert_eq!(f.groups.leave("g", session, f.within(SECOND)).await, Ok(true));
    }))
    .await;
    let mut rest = rest;
    f.work(&mut rest, SECOND).await;
    assert!(rest.iter().all(|worker| worker.running.len() == 4));
}
