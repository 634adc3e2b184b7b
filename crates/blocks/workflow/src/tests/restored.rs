//! Requests to other apps after a restore.

use super::{Setup, end, start};
use crate::{WorkflowBlock, restored::rule};
use outrigger_server::recovery::{Recovery, Ruling};

#[tokio::test(start_paused = true)]
async fn queued_requests_wait_for_the_ruling_on_their_parent() {
    for script in ["activity:pay:charge", "child:pay:payment:activity:pay:charge"] {
        for (ruling, executions) in [(Ruling::Resume, 1), (Ruling::Complete, 0)] {
            let setup = Setup::new();
            let shop = setup.app("shop");
            setup.scripted(&shop);
            shop.start(start("a", "order", script)).await.unwrap();
            setup.pass(10).await;
            WorkflowBlock.suspend(&shop.hub().space).await.unwrap();
            let ran = setup.scripted(&setup.app("pay"));
            setup.pass(60).await;
            assert_eq!(ran.lock().len(), 0, "{script}");

            rule(&shop, "a", ruling).await.unwrap();
            assert_eq!(end(&shop, "a").await.0, "Completed");
            setup.pass(60).await;
            assert_eq!(ran.lock().len(), executions, "{script}");
        }
    }
}
