//! Stores beside the main one, which belong to an app. One runtime *holds* each, and all others reach it through that runtime.
//!
//! ```text
//!   Space --> link --+-- holds: the engine, in this process
//!                    '-- follows: board says who holds it --> tunnel --> server of the holder --> engine
//!   candidate: takes a turn on the board --> checks the database --> claims it --> announces itself --> lets go
//! ```
//!
//! Invariants:
//!
//! - The database decides who holds it. The *board* in the main store only says where to look, and keeps candidates from all
//!   trying at once. So a wrong board costs time, but no data.
//! - A runtime is a *candidate* if it has the store's address, and announces itself only after that address has passed its check.
//! - A holder that is not the announced one lets go. So does one that has lost the main store, if another wants the database.
//! - Nothing connects before a store is first used.
//!
//! | file | what |
//! |---|---|
//! | `board.rs` | the rows in the main store |
//! | `dial.rs` | connecting to the holder |
//! | `link.rs` | the key space that outlasts its holders |
//! | `candidate.rs` | becoming the holder, and ceasing to be |

mod board;
mod candidate;
mod dial;
mod link;
#[cfg(test)]
mod tests;

pub use candidate::Database;

use crate::peers::{PeerProcesses, PeerTunnels};
use board::Board;
use candidate::{Candidate, Databases};
use dial::Dialler;
use futures_util::FutureExt;
use link::Link;
use outrigger_kernel::{BoxFuture, Deadline, StorageName, World, within};
use outrigger_keyspace::Space;
use parking_lot::RwLock;
use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::{net::UnixStream, sync::watch};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// How long another process may take to say which store it wants.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The shared stores of all apps, as one process reaches them.
pub struct SharedStores {
    main: Space,
    table: u16,
    /// `None` if no other process can share the main store.
    tunnels: Option<Arc<PeerTunnels>>,
    apps: RwLock<BTreeMap<StorageName, AppStores>>,
    stop: CancellationToken,
    candidates: TaskTracker,
}

#[derive(Default)]
struct AppStores {
    databases: watch::Sender<Databases>,
    board: OnceLock<Arc<Board>>,
    /// Those that have been used, by name.
    stores: BTreeMap<String, Store>,
}

struct Store {
    space: Space,
    link: Arc<Link>,
}

impl SharedStores {
    /// The board is the table of `main` with the number `table`. Its keys begin with the app.
    #[must_use]
    pub fn new(main: Space, table: u16, peers: Option<&PeerProcesses>) -> Self {
        Self {
            main,
            table,
            tunnels: peers.map(|peers| Arc::clone(&peers.tunnels)),
            apps: RwLock::default(),
            stop: CancellationToken::new(),
            candidates: TaskTracker::new(),
        }
    }

    /// Says which stores of `app` this process may hold, by name. It lets go of one whose database is no longer among them.
    pub fn set_databases(&self, app: &StorageName, databases: BTreeMap<String, Arc<dyn Database>>) {
        self.apps.write().entry(app.clone()).or_default().databases.send_replace(databases);
    }

    /// The store `name` of `app`. Every call returns a clone of one space.
    #[must_use]
    pub fn store(&self, app: &StorageName, name: &str) -> Space {
        if let Some(store) = self.apps.read().get(app).and_then(|app| app.stores.get(name)) {
            return store.space.clone();
        }

        let mut apps = self.apps.write();
        let AppStores { databases, board, stores } = apps.entry(app.clone()).or_default();
        let board = board.get_or_init(|| {
            let board = Board::new(self.main.clone(), self.table, app.clone());
            self.spawn_until_closed("store board", Arc::clone(&board).follow());
            board
        });
        let open = || self.open(board, name, databases.subscribe());
        stores.entry(name.to_owned()).or_insert_with(open).space.clone()
    }

    /// Why a runtime with the address of that store has just failed to use its database.
    #[must_use]
    pub fn failure(&self, app: &StorageName, name: &str) -> Option<String> {
        let rows = self.apps.read().get(app)?.board.get()?.rows();
        let row = rows.borrow().of(name);
        row.failure(self.main.now()).map(str::to_owned)
    }

    fn open(&self, board: &Arc<Board>, name: &str, databases: watch::Receiver<Databases>) -> Store {
        let link = Link::new(Dialler::new(Arc::clone(board), name, self.tunnels.clone()));
        self.spawn_until_closed("store link", Arc::clone(&link).renew_after_failures());
        let space = Space::new(Arc::clone(&link) as _, Arc::clone(self.main.world()));

        let candidate =
            Candidate::new(Arc::clone(&link), space.clone(), databases, self.stop.clone());
        let running = self.candidates.track_future(Box::pin(candidate.run()));
        drop(self.world().spawn("store candidate", Box::pin(running)));
        Store { space, link }
    }

    /// Serves another process, which speaks [`STORE_PROTOCOL`](crate::peers::STORE_PROTOCOL) on `stream`.
    pub fn serve(self: Arc<Self>, mut stream: UnixStream) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let deadline = Deadline::after(self.world(), REQUEST_TIMEOUT);
            let request = within(self.world(), deadline, dial::read_request(&mut stream)).await;
            let Ok(Ok((app, name))) = request else { return };

            let store = |apps: &BTreeMap<StorageName, AppStores>| {
                apps.get(&app)?.stores.get(&name)?.link.dialler.server()
            };
            let server = store(&self.apps.read());
            if let Some(server) = server
                && dial::confirm(&mut stream).await.is_ok()
            {
                server.serve(stream);
            }
        })
    }

    /// Lets other processes take over the stores that this one holds, and waits for that for at most `timeout`.
    pub async fn close(&self, timeout: Duration) {
        self.stop.cancel();
        self.candidates.close();
        let deadline = Deadline::after(self.world(), timeout);
        if within(self.world(), deadline, self.candidates.wait()).await.is_err() {
            tracing::warn!(
                "a store was not released; another runtime takes it when the claim expires"
            );
        }
    }

    fn world(&self) -> &dyn World {
        &**self.main.world()
    }

    fn spawn_until_closed(
        &self,
        name: &'static str,
        work: impl Future<Output = ()> + Send + 'static,
    ) {
        let work = self.stop.clone().run_until_cancelled_owned(Box::pin(work));
        drop(self.world().spawn(name, Box::pin(work.map(drop))));
    }
}

impl Drop for SharedStores {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

impl fmt::Debug for SharedStores {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SharedStores")
    }
}
