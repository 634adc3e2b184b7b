//! `state.cassandra` beside its driver, on one node.

use super::{VALUE, compared, open_state, operation, reads, writes};
use crate::{report::Figure, store::runtime};
use anyhow::Result;
use outrigger_kernel::TokioWorld;
use outrigger_tests::servers::Cassandra;
use scylla::client::session_builder::SessionBuilder;
use std::sync::Arc;

pub(crate) fn run() -> Result<Vec<Figure>> {
    let runtime = runtime()?;
    let server = Cassandra::start(1)?;
    let _inside = runtime.enter();
    let world = TokioWorld::new();
    let address = format!("{}:{}", Cassandra::address(0), server.port);
    let store = open_state(&world, "state.cassandra", "hosts", &address)?;
    let ours = writes(&world, &store);
    runtime.block_on(ours("first".to_owned()))?;
    let session = runtime.block_on(SessionBuilder::new().known_node(address).build())?;
    let insert =
        runtime.block_on(session.prepare("INSERT INTO dapr.items (key, value) VALUES (?, ?)"))?;
    let select = runtime.block_on(session.prepare("SELECT value FROM dapr.items WHERE key = ?"))?;
    let driver = Arc::new((session, insert, select));
    let plain = |is_write: bool| {
        let driver = Arc::clone(&driver);
        operation(move |key| {
            let driver = Arc::clone(&driver);
            async move {
                let (session, insert, select) = &*driver;
                if is_write {
                    session.execute_unpaged(insert, (key, VALUE)).await?;
                } else {
                    session
                        .execute_unpaged(select, (key,))
                        .await?
                        .into_rows_result()?
                        .maybe_first_row::<(Vec<u8>,)>()?;
                }
                Ok(())
            }
        })
    };
    let mut figures =
        Vec::from_iter(compared(&runtime, "state.cassandra, writes", &ours, &plain(true))?);
    figures.extend(compared(&runtime, "state.cassandra, reads", &reads(&store), &plain(false))?);
    Ok(figures)
}
