//! [`Candidate`]: claims a store's database when its holder is gone or has too many stores, and serves it until it has to let go.

use super::{
    board::{Board, Holder, Holding, TURN},
    link::Link,
};
use outrigger_engine_remote::{BoxError, Opened, Refused, Server};
use outrigger_kernel::{BoxFuture, Deadline, Wall, World, within};
use outrigger_keyspace::Space;
use std::{collections::BTreeMap, convert::Infallible, sync::Arc, time::Duration};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// How often a candidate asks its link whether the holder responds.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a claim or a turn was refused.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Candidates wait for up to this many milliseconds before they take a turn, so that few of their commits collide.
const JITTER_MS_MAX: u64 = 50;
/// How long a new candidate asks for no handover, since it may not be reachable yet.
const SETTLING_TIME: Duration = Duration::from_secs(2);
/// The same after it has asked. A handover that fails pauses the store, so it must not be repeated at once.
const HANDOVER_INTERVAL: Duration = Duration::from_secs(30);
/// How long a holder that lets go finishes the requests that are under way.
const GRACE: Duration = Duration::from_secs(1);
/// How often a holder makes sure that it reaches the main store and its database, and how long that may take.
const PING_INTERVAL: Duration = Duration::from_secs(5);
/// Each process of an app has a connection, twice as many during an update, and other apps add theirs.
const CONNECTIONS_MAX: usize = 1_024;

/// The database of a store, at the address that this process has. Each method must end within a limited time.
pub trait Database: Send + Sync + 'static {
    /// Its server and its name, without a password.
    fn place(&self) -> &str;

    /// A hash of its whole address.
    fn fingerprint(&self) -> u64;

    /// Succeeds if it responds, and is that of the store. It writes nothing.
    fn check(&self) -> BoxFuture<'_, Result<(), BoxError>>;

    /// Makes this process its holder. If another is, this leaves a note for that one.
    fn claim(&self) -> BoxFuture<'_, Result<Opened, Refused>>;

    /// Whether another process has just left such a note.
    fn is_wanted(&self) -> BoxFuture<'_, bool>;
}

/// By the name of the store.
pub(super) type Databases = BTreeMap<String, Arc<dyn Database>>;

/// Why a candidate wants a store.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Motive {
    /// No holder responds.
    Takeover,
    /// The holder has at least two stores more than this process.
    Balance,
}

pub(super) struct Candidate {
    link: Arc<Link>,
    /// The space over the link. It knows when requests get no response.
    space: Space,
    board: Arc<Board>,
    name: String,
    process: String,
    databases: watch::Receiver<Databases>,
    stop: CancellationToken,
}

impl Candidate {
    pub(super) fn new(
        link: Arc<Link>,
        space: Space,
        databases: watch::Receiver<Databases>,
        stop: CancellationToken,
    ) -> Self {
        let board = Arc::clone(&link.dialler.board);
        let name = link.dialler.name.clone();
        let process = link.dialler.own.borrow().process.clone();
        Self { link, space, board, name, process, databases, stop }
    }

    /// Runs until `stop`, and has let go by then.
    pub(super) async fn run(self) {
        let mut next_handover = self.after(SETTLING_TIME);
        while let Some(database) = self.stop.run_until_cancelled(self.until_addressed()).await {
            let database = &*database;
            let motive = tokio::select! {
                biased;
                () = self.until_dismissed(database) => continue,
                motive = Box::pin(self.until_own_turn(database, next_handover)) => motive,
            };
            if motive == Motive::Balance {
                next_handover = self.after(HANDOVER_INTERVAL);
            }

            // Not cancelled: a claim that is dropped halfway would keep others out until it expires.
            match Box::pin(self.claim(database, motive)).await {
                Ok(Some(opened)) => Box::pin(self.hold(database, opened)).await,
                Ok(None) => {}
                Err(failure) => {
                    let reporting = async {
                        if motive == Motive::Takeover {
                            self.board.report(&self.name, &failure.to_string()).await;
                        }
                        // Longer than the turn, so that a candidate with a better way to the database gets the next.
                        self.world().sleep(TURN + RETRY_PAUSE).await;
                    };
                    tokio::select! {
                        () = self.until_dismissed(database) => {}
                        () = Box::pin(reporting) => {}
                    }
                }
            }
        }
    }

    /// Waits until this process has an address for the store.
    async fn until_addressed(&self) -> Arc<dyn Database> {
        let mut databases = self.databases.clone();
        loop {
            let database = databases.borrow_and_update().get(&self.name).cloned();
            if let Some(database) = database {
                return database;
            }
            if databases.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    /// Waits until this process stops, or has another address than that of `database`.
    async fn until_dismissed(&self, database: &dyn Database) {
        let mut databases = self.databases.clone();
        let changed = databases.wait_for(|databases| {
            databases.get(&self.name).map(|own| own.fingerprint()) != Some(database.fingerprint())
        });
        self.stop.run_until_cancelled(async { drop(changed.await) }).await;
    }

    async fn until_own_turn(&self, database: &dyn Database, next_handover: Deadline) -> Motive {
        let mut rows = self.board.rows();
        drop(rows.wait_for(|rows| rows.revision.is_some()).await);
        loop {
            let now = self.board.main.now();
            let row = rows.borrow_and_update().of(&self.name);
            let motive = if self.lacks_holder(&row) {
                Some(Motive::Takeover)
            } else {
                // With another address than the holder's, this process might switch the store to a copy of its database.
                let may_ask = next_handover.expired(self.world().mono())
                    && row.holder.as_ref().is_some_and(|holder| holder.place == database.place());
                let is_better =
                    may_ask && rows.borrow().is_better_held_by(&self.name, &self.process, now);
                is_better.then_some(Motive::Balance)
            };

            let turn_of_other = row.turn(now).filter(|turn| turn.process != self.process);
            let pause = match (motive, turn_of_other) {
                (None, _) => LOOK_INTERVAL,
                (Some(_), Some(turn)) => Wall(turn.until_ms).since(now),
                (Some(motive), None) => {
                    let jitter = Duration::from_millis(self.world().random() % JITTER_MS_MAX);
                    self.world().sleep(jitter).await;
                    let is_outdated = rows.borrow().of(&self.name) != row;
                    if !is_outdated
                        && self.board.take_turn(&self.name, &self.process, row.term()).await
                    {
                        return motive;
                    }
                    RETRY_PAUSE
                }
            };
            drop(within(self.world(), self.after(pause), rows.changed()).await);
        }
    }

    fn lacks_holder(&self, row: &Holding) -> bool {
        row.holder.is_none() || self.link.dialler.is_failing() || self.space.is_unavailable()
    }

    /// Tries to claim the database during one turn. `None` if it has a holder.
    async fn claim(
        &self,
        database: &dyn Database,
        motive: Motive,
    ) -> Result<Option<Opened>, BoxError> {
        let Some(checked) = self.stop.run_until_cancelled(database.check()).await else {
            return Ok(None);
        };
        checked?;
        if motive == Motive::Balance
            && !self.board.ask_for_handover(&self.name, &self.process).await
        {
            return Ok(None);
        }

        let mut rows = self.board.rows();
        let turn_ends = self.after(TURN);
        while !self.stop.is_cancelled() {
            let row = rows.borrow_and_update().of(&self.name);
            let is_last_try = turn_ends.expired(self.world().mono());
            if self.lacks_holder(&row) {
                match database.claim().await {
                    Ok(opened) => return Ok(Some(opened)),
                    // It is not held as this store, or else the board would say so by now.
                    Err(Refused::InUse(why)) if is_last_try && row.holder.is_none() => {
                        return Err(why);
                    }
                    Err(Refused::InUse(_)) => {}
                    Err(Refused::Denied(why) | Refused::Failed(why)) => return Err(why),
                }
            } else if motive == Motive::Takeover {
                break;
            }

            if is_last_try {
                break;
            }
            drop(within(self.world(), self.after(RETRY_PAUSE), rows.changed()).await);
        }
        Ok(None)
    }

    async fn hold(&self, database: &dyn Database, Opened { engine, failure, close }: Opened) {
        let app = self.board.app.as_str();
        let store = self.name.as_str();
        let server = Server::new(Arc::clone(&engine), Arc::clone(self.board.main.world()));
        let server = Arc::new(server.with_connections_max(CONNECTIONS_MAX));
        let commits = self.link.hold(engine, Arc::clone(&server));
        tracing::info!(app, store, "this runtime holds a store at {}", database.place());

        let term = self.world().random();
        let reason = tokio::select! {
            biased;
            () = self.until_dismissed(database) => "it stops, or has another address for it".to_owned(),
            reason = failure => reason,
            reason = Box::pin(self.while_announced(database, term)) => reason.to_owned(),
            () = self.until_cut_off(database) => "it has lost the main store".to_owned(),
            never = Box::pin(self.report_outages(database)) => match never {},
        };
        tracing::info!(app, store, "this runtime lets go of a store: {reason}");

        self.link.let_go();
        commits.close();
        let finishing = within(self.world(), self.after(GRACE), commits.wait());
        let (is_drained, finished) = tokio::join!(server.drain(GRACE), finishing);
        if !is_drained || finished.is_err() {
            tracing::debug!(app, store, "requests were still under way");
        }
        close().await;
        let withdrawing = Box::pin(self.board.withdraw(store, term));
        within(self.world(), self.after(GRACE), withdrawing).await.unwrap_or_default();
        // Last, so that a process whose connection ends finds the database free.
        drop(server);
    }

    /// Announces this process as the holder, and returns why it no longer should be.
    async fn while_announced(&self, database: &dyn Database, term: u64) -> &'static str {
        let mut own = self.link.dialler.own.clone();
        let mut rows = self.board.rows();
        loop {
            let location = own.borrow_and_update().clone();
            let holder = Holder { location, term, place: database.place().to_owned() };
            let Ok(revision) = self.board.announce(&self.name, &holder).await else {
                return "that cannot be announced in the main store";
            };

            loop {
                tokio::select! {
                    Ok(()) = own.changed() => break,
                    _ = rows.changed() => {}
                }
                let rows = rows.borrow_and_update();
                if rows.revision < Some(revision) {
                    continue;
                }
                let row = rows.of(&self.name);
                if row.term() != Some(term) {
                    return "another runtime has been announced as its holder";
                }
                if row.turn(self.board.main.now()).is_some_and(|turn| turn.is_handover) {
                    return "another runtime has fewer stores";
                }
            }
        }
    }

    /// Waits until this process has lost the main store, and with it probably its peers, while one of them has not. If the main store
    /// is down for all, nobody gets a turn to ask for the database, and this process keeps serving it.
    async fn until_cut_off(&self, database: &dyn Database) {
        loop {
            self.world().sleep(PING_INTERVAL).await;
            let pinged =
                within(self.world(), self.after(PING_INTERVAL), self.board.main.ping()).await;
            if !matches!(pinged, Ok(Ok(()))) && database.is_wanted().await {
                return;
            }
        }
    }

    /// Tells all processes why the database does not respond. The engine keeps their requests waiting, so they see only a timeout.
    async fn report_outages(&self, database: &dyn Database) -> Infallible {
        loop {
            self.world().sleep(PING_INTERVAL).await;
            let pinged = within(self.world(), self.after(PING_INTERVAL), self.space.ping()).await;
            if matches!(pinged, Ok(Ok(()))) {
                continue;
            }

            while let Err(failure) = database.check().await {
                self.board.report(&self.name, &failure.to_string()).await;
                self.world().sleep(TURN).await;
            }
        }
    }

    fn world(&self) -> &dyn World {
        self.board.world()
    }

    fn after(&self, time: Duration) -> Deadline {
        Deadline::after(self.world(), time)
    }
}
