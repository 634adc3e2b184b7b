//! Messages that keep failing leave room for the others.

use super::{Log, Recorder, Setup, external, options, publish, subscribe};
use crate::Verdict;
use outrigger_kernel::World;
use std::{sync::Arc, time::Duration};

#[tokio::test(start_paused = true)]
async fn messages_that_fail_slowly_starve_no_later_ones() {
    for (max_in_flight, failing, seconds) in [(1, 1, 150), (1, 2, 150), (1, 5, 170), (10, 40, 70)] {
        let setup = Setup::new();
        let broker = external(&Log::new(&setup, 0));
        let world = Arc::clone(&setup.world);
        let recorder = Recorder::slow(&setup, move |seen| {
            let failure = (seen.text == "bad").then(|| world.sleep(Duration::from_secs(5)));
            async move {
                let Some(failure) = failure else { return Verdict::Ack };
                failure.await;
                Verdict::retry("a timeout")
            }
        });
        let mut asked = options("t", "g");
        (asked.retry.max_retries, asked.max_in_flight) = (None, max_in_flight);

        let _handle = subscribe(&broker, asked, &recorder).await;
        publish(&setup, &broker, &vec!["bad".to_owned(); failing]).await;
        publish(&setup, &broker, &vec!["good".to_owned(); 20]).await;
        setup.pass(Duration::from_secs(seconds)).await;
        assert_eq!(recorder.acked.lock().len(), 20, "behind {failing}");
    }
}
