//! What the counts and SLOs learn about deliveries.

use super::{Fixture, TIMEOUT, declared, event, http_server::HttpServer, route};
use crate::{KeepHandled, NewMessage, Place, api::deliver::Subscriptions};
use outrigger_calls::AppProtocol;
use outrigger_kernel::{Deadline, Wall};
use outrigger_server::observation::{Observation, Observer, Outcome};
use std::{sync::Arc, time::Duration};
use tokio::sync::mpsc;

/// Sends the id of each event, whether it was handled, and whether it has waited for an hour.
#[derive(Debug)]
struct Observed(mpsc::Sender<(String, bool, bool)>);

impl Observer for Observed {
    fn observe(&self, seen: &Observation<'_>) {
        let is_late = seen.waited >= Duration::from_secs(3_600);
        let is_ok = matches!(seen.outcome, Outcome::Ok);
        self.0.try_send((seen.subject.to_owned(), is_ok, is_late)).unwrap();
    }
}

#[tokio::test]
async fn undelivered_events_fail_and_none_is_late_before_its_group_asks_for_it() {
    let fixture = Fixture::new();
    let day = Duration::from_secs(86_400);
    fixture.embedded().keep_handled(KeepHandled { time: day, ..KeepHandled::default() });
    let server = HttpServer::start(&fixture, |_| (200, "[]".to_owned())).await;
    let target = fixture.target(Some(fixture.channel(AppProtocol::Http, server.port)));
    let (sender, mut observed) = mpsc::channel(16);
    target.metrics.observe_with(Arc::new(Observed(sender)));
    let mut next = async || fixture.soon(observed.recv()).await.unwrap();
    fixture.publish("orders", [event("old", "x")]).await;
    fixture.world.jump_wall(7_200_000);

    let subscriptions = Subscriptions::new(target);
    let files = declared(&[("orders", &route("/o"))]);
    assert!(fixture.soon(subscriptions.start(files, fixture.components(), None)).await);
    assert_eq!(next().await, ("old".to_owned(), true, false));

    fixture.world.jump_wall(7_200_000);
    fixture.embedded().replay("orders", "app", &Place::Start).await.unwrap();
    assert_eq!(next().await, ("old".to_owned(), true, false));

    let data = event("expired", "x").into();
    let expired = NewMessage { data, expires_at: Some(Wall(1)), ..NewMessage::default() };
    let deadline = Deadline::after(&*fixture.world, TIMEOUT);
    fixture.component.broker.publish("orders", vec![expired], deadline).await.unwrap();
    assert_eq!(next().await, ("expired".to_owned(), false, false));

    fixture.publish("orders", ["no envelope".to_owned()]).await;
    assert_eq!(next().await, (String::new(), false, false));
    fixture.soon(subscriptions.stop(TIMEOUT)).await;
}
