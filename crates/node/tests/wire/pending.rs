//! Reads of keys that a saga has marked as pending.

use crate::node::{Node, NodeOptions};
use outrigger_calls::body;
use outrigger_kernel::{BoxFuture, Deadline, Wall};
use outrigger_keyspace::{
    CommitError, Committed, KeyRange, KeySpace, Level, ReadError, Snapshot, Space, Status,
    Transaction, Watch, Write, memory::Memory,
};
use outrigger_server::{ComponentPolicy, Components, Surface, handle, names, roles::Lifecycle};
use outrigger_state::{
    Change, Encryption, KeyPrefix, Set, StateBlock, Store,
    api::{StateComponent, marks},
};
use std::{path::Path, sync::Arc, time::Duration};

const STORE: &str = "statestore";
/// How long a read waits for its snapshot.
const READ_DELAY: Duration = Duration::from_millis(100);

/// A view of a key space that takes each snapshot only after [`READ_DELAY`].
struct SlowReads(Space);

impl KeySpace for SlowReads {
    fn snapshot(&self, level: Level) -> BoxFuture<'_, Result<Arc<dyn Snapshot>, ReadError>> {
        Box::pin(async move {
            self.0.world().sleep(READ_DELAY).await;
            self.0.snapshot(level).await
        })
    }

    fn commit(&self, transaction: Transaction) -> BoxFuture<'_, Result<Committed, CommitError>> {
        self.0.engine().commit(transaction)
    }

    fn watch(&self, range: KeyRange) -> Watch {
        self.0.watch(range)
    }

    fn now(&self) -> Wall {
        self.0.now()
    }

    fn status(&self) -> Status {
        self.0.engine().status()
    }

    fn checkpoint<'a>(&'a self, target: &'a Path) -> BoxFuture<'a, Result<u64, ReadError>> {
        self.0.engine().checkpoint(target)
    }
}

/// Puts the marks and [`STORE`] into `space`. Only the reads of the store are slow.
fn use_slow_store(node: &Node, space: &Space) {
    StateBlock.open(&node.host, space);
    let slow = Space::new(Arc::new(SlowReads(space.clone())), Arc::clone(&node.world));
    let component = StateComponent {
        name: STORE.into(),
        store: Store::new(slow, STORE).into(),
        encryption: Encryption::default(),
        prefix: KeyPrefix::AppId,
        ttl_default_seconds: None,
        outbox: None,
        outbound: ComponentPolicy::default(),
    };
    let mut components = Components::clone(&node.host.components.load_full());
    components.insert(STORE.to_owned(), Arc::new(component));
    node.host.use_components(Arc::new(components));
}

#[tokio::test(start_paused = true)]
async fn a_read_during_which_the_first_mark_is_made_names_the_saga() {
    let node = Node::start(NodeOptions::default()).await;
    let space = Space::new(Memory::new(Arc::clone(&node.world)), Arc::clone(&node.world));
    use_slow_store(&node, &space);

    // There has been no mark yet, so the read skips the layers.
    let request = ::http::Request::get(format!("/v1.0/state/{STORE}/order"));
    let request = request.header("host", "localhost").body(body::empty()).unwrap();
    let reading = Box::pin(handle(Arc::clone(&node.host), Surface::Full, request));
    let saga = Box::pin(async {
        node.world.sleep(READ_DELAY / 2).await;
        let (keys, mark) =
            marks(&node.host, (STORE, "compat"), &["order".to_owned()], "checkout-1").unwrap();
        let put = |key| Write::Put { key, value: mark.clone(), expires_at: None };
        space.write(keys.into_iter().map(put).collect()).await.unwrap();

        let step = vec![Change::Set(Set::new("compat||order", "1"))];
        let deadline = Deadline::after(&*node.world, READ_DELAY);
        Store::new(space.clone(), STORE).apply(step, deadline).await.unwrap();
    });
    let (response, ()) = tokio::join!(reading, saga);

    let (head, content) = response.into_parts();
    assert_eq!(body::collect(content, 1024).await.unwrap(), "1");
    let pending = head.headers.get(names::PENDING).map(|saga| saga.to_str().unwrap());
    assert_eq!(pending, Some("checkout-1"));
}
