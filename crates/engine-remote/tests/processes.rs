//! Processes that share a folder, and are killed.
//!
//! The test starts its own executable as children. Each works on the folder continuously, and reports on a pipe its
//! requests, their results, and when it holds the folder. The parent repeatedly kills the holder and starts another
//! child, and finally checks the whole history.
#![expect(clippy::print_stdout, clippy::unwrap_used, reason = "a test, which also measures")]

use bytes::Bytes;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use outrigger_engine_local::{Local, OpenError, Options};
use outrigger_engine_remote::{Opened, Refused, Shared};
use outrigger_kernel::{Deadline, World};
use outrigger_keyspace::{
    CommitError, Direction, Entry, KeyRange, KeySpace, Level, Space, TransactError, Write,
    conformance::history::append::{self, Fate, Op},
};
use outrigger_sim::SimWorld;
use std::{
    collections::{BTreeMap, HashMap},
    io::{BufRead, BufReader, Read, Write as _},
    path::Path,
    process::{Child, ChildStdin, Command, Stdio},
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

const DIR: &str = "OUTRIGGER_SHARED_DIR";
const NUMBER: &str = "OUTRIGGER_SHARED_NUMBER";
const WRITERS: u64 = 3;
const LISTS: u64 = 4;
const KILLS: usize = 24;
/// Overrides the number of kills.
const KILLS_VARIABLE: &str = "OUTRIGGER_KILLS";
/// Now and then a commit is large, so that holders die with half of one in the socket.
const LARGE_BYTES: usize = 300_000;

/// Nanoseconds on the wall clock, which all processes of the machine share.
#[expect(clippy::disallowed_methods, reason = "the clock that processes have in common")]
fn now() -> u64 {
    u64::try_from(SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_nanos()).unwrap()
}

fn opener(
    folder: &Path,
    world: Arc<dyn World>,
) -> impl Fn() -> Result<Opened, Refused> + Send + Sync + use<> {
    let folder = folder.to_owned();
    move || match Local::open(&folder, world.clone(), Options::default()) {
        Ok(local) => {
            let failing = local.clone();
            let closing = local.clone();
            Ok(Opened {
                engine: local,
                failure: Box::pin(async move { failing.failure().await }),
                close: Box::new(move || Box::pin(async move { closing.close().await })),
            })
        }
        Err(error @ OpenError::InUse { .. }) => Err(Refused::InUse(Box::new(error))),
        Err(error) => Err(Refused::Failed(Box::new(error))),
    }
}

fn report(line: &str) {
    // One write call, so that lines of concurrent writers do not mix.
    std::io::stdout().lock().write_all(line.as_bytes()).unwrap();
}

fn list_key(list: u64) -> Bytes {
    Bytes::from(format!("list/{list}"))
}

fn elements(value: Option<Bytes>) -> Vec<u64> {
    let bytes = value.unwrap_or_default();
    bytes.as_chunks::<8>().0.iter().map(|element| u64::from_be_bytes(*element)).collect()
}

fn comma(list: &[u64]) -> String {
    list.iter().map(u64::to_string).collect::<Vec<_>>().join(",")
}

/// Reads two lists and appends to one of them. Lists are new every second, so that they stay short.
async fn append_once(space: &Space, world: &dyn World, element: u64) {
    let era = now() / 1_000_000_000 * LISTS;
    let first = era + world.random() % LISTS;
    let second = era + world.random() % LISTS;
    report(&format!("begun {element} {} {first}\n", now()));

    let body = async |tx: outrigger_keyspace::Tx| {
        let other = elements(tx.get_raw(&list_key(second)).await?.map(|value| value.bytes));
        let list = elements(tx.get_raw(&list_key(first)).await?.map(|value| value.bytes));
        let mut bytes: Vec<u8> = list.iter().flat_map(|element| element.to_be_bytes()).collect();
        bytes.extend_from_slice(&element.to_be_bytes());
        let key = list_key(first);
        let value = bytes.into();
        tx.write(Write::Put { key, value, expires_at: None });
        Ok::<_, TransactError<std::convert::Infallible>>((other, list))
    };

    let deadline = Deadline::after(world, Duration::from_secs(20));
    match space.transact(deadline, body).await {
        Ok(((other, list), _)) => {
            let other = comma(&other);
            let list = comma(&list);
            report(&format!("done {element} {} {second}:{other} {first}:{list}\n", now()));
        }
        Err(TransactError::Elapsed | TransactError::Commit(CommitError::Unknown(_))) => {}
        Err(error) => report(&format!("refused {element} {} {error:?}\n", now())),
    }
}

/// A commit that reads nothing, so that only its id keeps it from being applied twice.
async fn log_once(space: &Space, element: u64) {
    let value = Bytes::copy_from_slice(&element.to_be_bytes());
    let prefix = Bytes::from_static(b"log/");
    let mut writes = vec![
        Write::PutStamped { prefix, suffix: Bytes::new(), value, expires_at: None },
        Write::Add { key: Bytes::from_static(b"count"), delta: 1 },
    ];
    if element.is_multiple_of(16) {
        let key = Bytes::from(format!("large/{}", element >> 32));
        writes.push(Write::Put { key, value: vec![1; LARGE_BYTES].into(), expires_at: None });
    }

    report(&format!("logs {element} {}\n", now()));
    match space.write(writes).await {
        Ok(committed) => report(&format!("logged {element} {} {}\n", now(), committed.revision)),
        Err(CommitError::Unknown(why)) => report(&format!("unknown {element} {why}\n")),
        Err(error) => report(&format!("failed {element} {error}\n")),
    }
}

#[test]
#[ignore = "the child of the other tests"]
fn working_child() {
    let (Ok(dir), Ok(number)) = (std::env::var(DIR), std::env::var(NUMBER)) else { return };
    let number: u64 = number.parse().unwrap();
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(async {
        // Commit ids are random: no two processes may have the same seed.
        let world: Arc<dyn World> = SimWorld::new(now() ^ u64::from(std::process::id()) << 32);
        let open = opener(Path::new(&dir), world.clone());
        let shared = Shared::open(Path::new(&dir), world.clone(), open).await.unwrap();
        report("joined\n");

        let space = Space::new(shared.clone(), world.clone());
        let mut tasks = Vec::new();
        for writer in 0..WRITERS {
            let space = space.clone();
            let world = world.clone();
            tasks.push(async move {
                for step in 0..u64::MAX {
                    let element = number << 40 | writer << 32 | step;
                    match step % 3 {
                        0 => log_once(&space, element).await,
                        _ => append_once(&space, &*world, element).await,
                    }
                }
            });
        }

        let watching = async {
            while !shared.holds() {
                world.sleep(Duration::from_millis(2)).await;
            }
            report(&format!("holds {}\n", now()));
            std::future::pending::<()>().await;
        };

        let stdin_closed = tokio::task::spawn_blocking(|| {
            let _end = std::io::stdin().read_to_end(&mut Vec::new());
        });
        tokio::select! {
            _ = futures_util::future::join_all(tasks) => {}
            () = watching => {}
            _ = stdin_closed => {}
        }
        shared.close(Duration::from_secs(5)).await;
        report("left\n");
    });
}

/// The children's output, line by line.
#[derive(Default)]
struct ChildOutput {
    lines: Mutex<Vec<(u64, String)>>,
    more: Condvar,
}

impl ChildOutput {
    fn lines(&self) -> MutexGuard<'_, Vec<(u64, String)>> {
        self.lines.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until `found` matches the output; panics after a minute.
    fn wait<T>(&self, what: &str, mut found: impl FnMut(&[(u64, String)]) -> Option<T>) -> T {
        let mut lines = self.lines();
        let timeout = Duration::from_secs(60);
        let begun = now();
        loop {
            if let Some(found) = found(&lines) {
                return found;
            }
            assert!(now() - begun < 60_000_000_000, "{what}: not within a minute");
            lines = self.more.wait_timeout(lines, timeout).unwrap().0;
        }
    }
}

struct Worker {
    number: u64,
    child: Child,
    stdin: Option<ChildStdin>,
}

struct Processes {
    dir: tempfile::TempDir,
    output: Arc<ChildOutput>,
    workers: Vec<Worker>,
    next: u64,
}

impl Drop for Processes {
    fn drop(&mut self) {
        for worker in &mut self.workers {
            let _gone = worker.child.kill();
            let _gone = worker.child.wait();
        }
    }
}

impl Processes {
    fn new(size: usize) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut processes = Self { dir, output: Arc::default(), workers: Vec::new(), next: 1 };
        (0..size).for_each(|_| processes.start());
        processes
    }

    fn start(&mut self) {
        let number = self.next;
        self.next += 1;
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args(["working_child", "--exact", "--ignored", "--nocapture", "--test-threads=1"])
            .env(DIR, self.dir.path())
            .env(NUMBER, number.to_string())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();

        let stdout = child.stdout.take().unwrap();
        let stdin = child.stdin.take();
        let output = self.output.clone();
        std::thread::Builder::new()
            .spawn(move || {
                let mut reader = BufReader::new(stdout);
                let mut line = String::new();
                // A line cut off by a kill is ignored.
                while reader.read_line(&mut line).is_ok_and(|_| line.ends_with('\n')) {
                    output.lines().push((number, line.trim_end().to_owned()));
                    output.more.notify_all();
                    line.clear();
                }
            })
            .unwrap();
        self.workers.push(Worker { number, child, stdin });
    }

    /// The index of the live worker that holds the folder, once there is one.
    fn holder(&mut self) -> usize {
        let living: Vec<u64> = self.workers.iter().map(|worker| worker.number).collect();
        let holder = self.output.wait("a process holds the folder", |lines| {
            let mut holders = lines.iter().rev().filter(|(_, line)| line.starts_with("holds "));
            holders.find(|(number, _)| living.contains(number)).map(|(number, _)| *number)
        });
        self.workers.iter().position(|worker| worker.number == holder).unwrap()
    }

    /// Waits until each live worker has completed a request begun after `since`; returns the time of the first
    /// completion.
    fn wait_for_progress(&self, what: &str, since: u64) -> u64 {
        let living: Vec<u64> = self.workers.iter().map(|worker| worker.number).collect();
        let from = self.output.lines().len();
        let mut first: HashMap<u64, u64> = HashMap::new();
        let mut begun: HashMap<String, u64> = HashMap::new();
        let mut read = from.saturating_sub(2_000);
        self.output.wait(what, |lines| {
            for (number, line) in &lines[read..] {
                let words: Vec<&str> = line.split(' ').collect();
                match words[..] {
                    ["begun" | "logs", element, at, ..] => {
                        begun.insert(element.to_owned(), at.parse().unwrap());
                    }
                    ["done" | "logged", element, at, ..]
                        if begun.get(element).is_some_and(|begun| *begun > since) =>
                    {
                        first.entry(*number).or_insert_with(|| at.parse().unwrap());
                    }
                    _ => {}
                }
            }
            read = lines.len();
            living.iter().all(|number| first.contains_key(number)).then_some(())
        });
        first.values().copied().min().unwrap()
    }

    fn end(&mut self, index: usize) -> u64 {
        let mut worker = self.workers.remove(index);
        worker.child.kill().unwrap();
        let at = now();
        worker.child.wait().unwrap();
        at
    }

    /// Shuts a worker down gracefully.
    fn leave(&mut self, index: usize) -> u64 {
        let mut worker = self.workers.remove(index);
        drop(worker.stdin.take());
        assert!(worker.child.wait().unwrap().success());
        now()
    }

    fn signal(&self, index: usize, signal: Signal) {
        let pid = i32::try_from(self.workers[index].child.id()).unwrap();
        kill(Pid::from_raw(pid), signal).unwrap();
    }

    /// Stops all workers and checks their history.
    fn verify(mut self) {
        while !self.workers.is_empty() {
            self.leave(0);
        }
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let log = runtime.block_on(read_log(self.dir.path()));
        // The reader threads may still be running.
        let lines = self.output.lines().clone();
        verify_log(&lines, &log);
        verify_lists(&lines);
    }
}

async fn all(engine: &dyn KeySpace, prefix: &'static str) -> Vec<Entry> {
    let snapshot = engine.snapshot(Level::Linearizable).await.unwrap();
    let mut range = KeyRange::prefix(prefix);
    let mut entries = Vec::new();
    loop {
        let page = snapshot.scan(&range, usize::MAX, Direction::Forward).await.unwrap();
        entries.extend(page.entries);
        match entries.last() {
            Some(last) if page.more => range = range.after(&last.key),
            _ => return entries,
        }
    }
}

/// Every element in the log, with the revision it was written at.
async fn read_log(dir: &Path) -> Vec<(u64, u64)> {
    let engine = Local::open(dir, SimWorld::new(1), Options::default()).unwrap();
    let entries = all(&*engine, "log/").await;
    let count = all(&*engine, "count").await;
    let count = i64::from_le_bytes(count[0].value.bytes[..].try_into().unwrap());
    assert_eq!(count, i64::try_from(entries.len()).unwrap(), "the count and the log differ");
    let log = entries.into_iter().map(|entry| {
        (u64::from_be_bytes(entry.value.bytes[..].try_into().unwrap()), entry.value.revision)
    });
    let log = log.collect();
    engine.close().await;
    log
}

/// Every acknowledged element is present at the acknowledged revision; none is duplicated, and no refused one is
/// present.
fn verify_log(lines: &[(u64, String)], log: &[(u64, u64)]) {
    let mut present: BTreeMap<u64, u64> = BTreeMap::new();
    for (element, revision) in log {
        let twice = present.insert(*element, *revision);
        assert_eq!(twice, None, "{element:x} was applied twice");
    }

    let mut acknowledged = 0;
    for (_, line) in lines {
        let words: Vec<&str> = line.split(' ').collect();
        match words[..] {
            ["logged", element, _, revision] => {
                acknowledged += 1;
                let element = element.parse().unwrap();
                let revision = revision.parse().unwrap();
                assert_eq!(present.get(&element), Some(&revision), "{element:x} is lost");
            }
            ["failed", element, ..] => {
                assert!(
                    !present.contains_key(&element.parse().unwrap()),
                    "{line}, but it is there"
                );
            }
            _ => {}
        }
    }
    assert!(acknowledged > 100, "only {acknowledged} were acknowledged");

    let unknown = lines.iter().filter(|(_, line)| line.starts_with("unknown ")).count();
    assert_eq!(unknown, 0, "no process whose holder dies is left in the dark");
    println!("{acknowledged} blind commits acknowledged, {} in the log", log.len());
}

fn verify_lists(lines: &[(u64, String)]) {
    let mut begun: BTreeMap<u64, append::Transaction> = BTreeMap::new();
    for (_, line) in lines {
        let words: Vec<&str> = line.split(' ').collect();
        match words[..] {
            ["begun", element, at, list] => {
                let element = element.parse().unwrap();
                let key = list.parse().unwrap();
                let ops = vec![Op::Append { key, element }];
                let invoked = at.parse().unwrap();
                let answered = u64::MAX;
                let outcome = Fate::Unknown;
                begun.insert(element, append::Transaction { invoked, answered, ops, outcome });
            }
            ["done", element, at, other, list] => {
                let transaction = begun.get_mut(&element.parse().unwrap()).unwrap();
                transaction.answered = at.parse().unwrap();
                transaction.outcome = Fate::Committed;
                transaction.ops.splice(0..0, [read(other), read(list)]);
            }
            ["refused", element, at, ..] => {
                let transaction = begun.get_mut(&element.parse().unwrap()).unwrap();
                transaction.answered = at.parse().unwrap();
                transaction.outcome = Fate::Refused;
            }
            _ => {}
        }
    }

    let history: Vec<append::Transaction> = begun.into_values().collect();
    let of = |fate| history.iter().filter(|transaction| transaction.outcome == fate).count();
    println!(
        "{} list transactions: {} committed, {} refused, {} without an answer (their process ended)",
        history.len(),
        of(Fate::Committed),
        of(Fate::Refused),
        of(Fate::Unknown)
    );
    assert!(of(Fate::Committed) > 200);
    let anomalies = append::check(&history);
    assert!(anomalies.is_empty(), "{:#?}", &anomalies[..anomalies.len().min(5)]);
}

fn read(output: &str) -> Op {
    let (key, list) = output.split_once(':').unwrap();
    let list = list.split(',').filter(|e| !e.is_empty()).map(|e| e.parse().unwrap()).collect();
    Op::Read { key: key.parse().unwrap(), list }
}

#[test]
fn holders_are_killed_and_nothing_is_lost_or_done_twice() {
    let mut processes = Processes::new(4);
    processes.wait_for_progress("the first start", 0);
    let random = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let random = random.block_on(async { SimWorld::new(20_260_101) });
    let mut takeovers = Vec::new();
    let kills = std::env::var(KILLS_VARIABLE).map_or(KILLS, |kills| kills.parse().unwrap());
    for round in 0..kills {
        let holder = processes.holder();
        // Kill the holder at a random point of its work.
        std::thread::sleep(Duration::from_millis(random.random() % 120));
        let clean = round % 6 == 5;
        let ended = if clean { processes.leave(holder) } else { processes.end(holder) };
        let served = processes.wait_for_progress(&format!("round {round}"), ended);
        takeovers.push((served - ended) / 1_000_000);
        processes.start();
    }
    takeovers.sort_unstable();

    let median = takeovers[takeovers.len() / 2];
    let worst = takeovers[takeovers.len() - 1];
    println!(
        "{kills} takeovers, from the end of a holder to the first answer: median {median} ms, worst {worst} ms"
    );
    assert!(worst < 10_000, "{takeovers:?}");
    processes.verify();
}

/// A stopped holder keeps the folder, and no other process takes it: when the holder resumes, so do the others.
#[test]
fn a_holder_that_is_paused_keeps_the_folder() {
    let mut processes = Processes::new(3);
    processes.wait_for_progress("the first start", 0);
    let holder = processes.holder();
    processes.signal(holder, Signal::SIGSTOP);
    let holders = |output: &ChildOutput| {
        output.lines().iter().filter(|(_, line)| line.starts_with("holds ")).count()
    };
    let before = holders(&processes.output);

    // Long enough for a premature takeover to show.
    std::thread::sleep(Duration::from_millis(1_500));
    processes.start();
    std::thread::sleep(Duration::from_millis(500));
    assert_eq!(holders(&processes.output), before, "the lock decides, not the time");
    processes.signal(holder, Signal::SIGCONT);
    processes.wait_for_progress("after the pause", now());
    assert_eq!(holders(&processes.output), before);
    for _ in 0..20 {
        processes.wait_for_progress("afterwards", now());
    }
    processes.verify();
}

/// Two processes that start at once on an empty folder, many times.
#[test]
fn processes_start_at_once() {
    for round in 0..10 {
        let processes = Processes::new(3);
        processes.wait_for_progress(&format!("round {round}"), 0);
        let holders =
            processes.output.lines().iter().filter(|(_, l)| l.starts_with("holds ")).count();
        assert_eq!(holders, 1, "round {round}");
    }
}
