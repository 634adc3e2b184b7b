//! A process that was paused may have lost its lanes.

use super::{Log, OWNED_LANES, Recorder, Setup, external, options, publish, subscribe};
use crate::Verdict;
use futures_util::FutureExt;
use outrigger_kernel::World;
use std::{sync::Arc, time::Duration};

#[tokio::test(start_paused = true)]
async fn after_a_pause_the_reader_has_time_to_notice_a_loss() {
    let setup = Setup::new();
    let seconds = Duration::from_secs;
    let broker = external(&Log::new(&setup, OWNED_LANES));
    let world = Arc::clone(&setup.world);
    let recorder = Recorder::slow(&setup, move |_| world.sleep(seconds(10)).map(|()| Verdict::Ack));
    let asked = crate::SubscribeOptions { max_in_flight: 1, ..options("t", "g") };
    let _handle = subscribe(&broker, asked, &recorder).await;
    publish(&setup, &broker, &vec!["slow".to_owned(); 5]).await;

    let acked_after = async |time| {
        setup.pass(seconds(time)).await;
        recorder.acked.lock().len()
    };
    assert_eq!(acked_after(21).await, 2, "a slow handler is no pause");
    tokio::time::advance(seconds(20)).await;
    assert_eq!([acked_after(12).await, acked_after(2).await], [3, 4]);
}
