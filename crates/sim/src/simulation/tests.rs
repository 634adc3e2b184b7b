//! The simulation itself: time, order, faults, and that the same seed gives the same run.

use super::{LinkQuality, Node, Simulation};
use outrigger_kernel::World;
use parking_lot::Mutex;
use std::{sync::Arc, time::Duration};

const SECOND: Duration = Duration::from_secs(1);

/// What happened, and when by the node's own clock.
#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<(String, u64)>>>);

impl Log {
    fn add(&self, what: &str, node: &Node) {
        self.0.lock().push((what.to_owned(), node.process().mono().0 / 1_000_000));
    }

    fn take(&self) -> Vec<(String, u64)> {
        std::mem::take(&mut *self.0.lock())
    }
}

/// Logs `what` every second.
fn tick(node: &Node, what: &'static str, log: &Log) {
    let world = node.process();
    let log = log.clone();
    let task = async move {
        loop {
            world.sleep(SECOND).await;
            log.add(what, &world.node());
        }
    };
    drop(node.process().spawn("tick", Box::pin(task)));
}

fn names(log: &Log) -> Vec<String> {
    log.take().into_iter().map(|(what, _)| what).collect()
}

#[test]
fn a_paused_node_catches_up_and_a_killed_one_does_not() {
    let run = Simulation::new(1);
    let log = Log::default();
    let a = run.node("a");
    let b = run.node("b");
    tick(&a, "a", &log);
    tick(&b, "b", &log);
    run.run_for(SECOND + SECOND / 2);
    assert_eq!(log.take().len(), 2);

    a.pause();
    let sender = b.process();
    let receiver_log = log.clone();
    sender.send(&a, "hello", {
        let a = a.clone();
        move || receiver_log.add("hello", &a)
    });
    run.run_for(3 * SECOND);
    assert_eq!(names(&log), ["b", "b", "b"]);

    a.resume();
    run.run_for(Duration::ZERO);
    let mut late = log.take();
    late.sort();
    assert_eq!(late, [("a".to_owned(), 4_500), ("hello".to_owned(), 4_500)]);
    let dead = a.process();
    a.kill();
    tick(&a, "ghost", &log);
    run.run_for(2 * SECOND);
    assert_eq!(names(&log), ["b", "b"]);
    assert!(!dead.runs() && !a.is_up());

    a.start();
    tick(&a, "a", &log);
    drop(dead.spawn("late", Box::pin(async { panic!("a process that has ended starts nothing") })));
    run.run_for(SECOND);
    let mut names = names(&log);
    names.sort();
    assert_eq!(names, ["a", "b"]);
}

#[test]
fn timers_follow_clocks_that_drift_and_jump() {
    let run = Simulation::new(1);
    let log = Log::default();
    let fast = run.node("fast");
    let right = run.node("right");
    tick(&fast, "fast", &log);
    run.run_for(SECOND / 2);

    // While the timer runs: its remainder passes in half the time.
    fast.set_drift(1_000_000);
    run.run_for(SECOND / 4 - Duration::from_nanos(1));
    assert_eq!(log.take(), []);
    run.run_for(Duration::from_nanos(1));
    assert_eq!(log.take(), [("fast".to_owned(), 1_000)]);
    let wall = right.process().wall();
    right.jump_wall(-3_600_000);
    assert_eq!(wall.since(right.process().wall()), 3_600 * SECOND);
    right.set_wall_right();
    assert_eq!(right.process().wall(), wall);
}

#[test]
fn links_are_cut_one_way_and_lose_duplicate_and_reorder() {
    let run = Simulation::new(7);
    let log = Log::default();
    let a = run.node("a");
    let b = run.node("b");
    let send = |from: &Node, to: &Node, what: &'static str| {
        let log = log.clone();
        let to_too = to.clone();
        from.process().send(to, what, move || log.add(what, &to_too));
    };
    run.network().cut(&a, &b);
    send(&a, &b, "there");
    send(&b, &a, "back");
    run.run_for(SECOND);
    assert_eq!(names(&log), ["back"]);
    run.network().reconnect(&a, &b);

    // A message in flight when the link is cut is lost as well.
    send(&a, &b, "there");
    run.network().cut(&a, &b);
    run.run_for(SECOND);
    assert!(log.take().is_empty());
    run.network().heal();

    let quality =
        LinkQuality { latency: (SECOND / 1_000, SECOND), loss: 300, ..LinkQuality::RELIABLE };
    run.network().set_quality(LinkQuality { duplication: 300, ..quality });
    let sent: Vec<&'static str> = (0..1_000_u32).map(|n| &*format!("{n:04}").leak()).collect();
    sent.iter().for_each(|what| send(&a, &b, what));
    run.run_for(2 * SECOND);
    let arrived = names(&log);
    let mut each = arrived.clone();
    each.sort();
    assert_ne!(arrived, each, "some overtake others");

    each.dedup();
    assert!((650..750).contains(&each.len()), "{} of 1,000 arrived", each.len());
    assert!((150..270).contains(&(arrived.len() - each.len())), "{} twice", arrived.len());
}

/// Nodes that talk to each other at random.
fn chatter(seed: u64, draw_one_more: bool) -> (u64, String) {
    let run = Simulation::new(seed);
    run.keep_trace();
    if draw_one_more {
        run.stream("something else").draw();
    }
    run.network().set_quality(LinkQuality { loss: 100, duplication: 100, ..LinkQuality::RELIABLE });

    let nodes: Vec<Node> = ["a", "b", "c"].iter().map(|name| run.node(name)).collect();
    for node in &nodes {
        let world = node.process();
        let nodes = nodes.clone();
        let task = async move {
            loop {
                world.sleep(Duration::from_micros(world.random() % 10_000)).await;
                let to = &nodes[usize::try_from(world.random() % 3).unwrap()];
                let from = world.node().name();
                let receiver = to.clone();
                world.send(to, "word", move || receiver.note(&format!("hears {from}")));
            }
        };
        drop(node.process().spawn("talk", Box::pin(task)));
    }
    run.run_for(SECOND);
    (run.hash(), run.take_trace())
}

#[test]
fn the_same_seed_gives_the_same_run() {
    let (hash, lines) = chatter(5, false);
    assert!(lines.lines().count() > 500, "{lines}");
    assert_eq!(chatter(5, false), (hash, lines.clone()));
    assert_eq!(chatter(5, true), (hash, lines.clone()), "streams do not know each other");
    assert_ne!(chatter(6, false).1, lines);
}

#[test]
#[should_panic(expected = "'spin' of a goes on and on")]
fn a_busy_loop_is_detected() {
    let run = Simulation::new(1);
    let world = run.node("a").process();
    let spin = async {
        loop {
            let mut first = true;
            std::future::poll_fn(|context| {
                context.waker().wake_by_ref();
                if std::mem::take(&mut first) { std::task::Poll::Pending } else { ().into() }
            })
            .await;
        }
    };
    drop(world.spawn("spin", Box::pin(spin)));
    run.run_for(SECOND);
}

#[test]
fn a_dropped_run_leaks_nothing() {
    let run = Simulation::new(1);
    let a = run.node("a");
    let b = run.node("b");
    let kept = Arc::new(());
    let in_task = Arc::clone(&kept);
    let in_mail = Arc::clone(&kept);
    let world = a.process();
    drop(a.process().spawn(
        "wait",
        Box::pin(async move {
            world.sleep(SECOND).await;
            drop(in_task);
        }),
    ));
    b.pause();
    a.process().send(&b, "mail", move || assert_eq!(*in_mail, ()));
    run.run_for(SECOND / 2);
    assert_eq!(Arc::strong_count(&kept), 3);
    drop(run);
    assert_eq!(Arc::strong_count(&kept), 1);
}
