//! Connection timeouts, on a simulated clock.

use super::{
    DONE_WITHIN, FIRST_MAX, HALF_CLOSED_MAX, HEAD_MAX, IDLE_MAX, InFlight, LINGER_IDLE, LINGER_MAX,
    RequestCount, STALL_MAX, TimeoutStream,
};
use outrigger_kernel::World;
use outrigger_sim::SimWorld;
use std::{io::ErrorKind, sync::Arc, time::Duration};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

struct Fixture {
    world: Arc<dyn World>,
    requests: Arc<RequestCount>,
    client: DuplexStream,
    server: TimeoutStream<DuplexStream>,
}

fn fixture() -> Fixture {
    let world: Arc<dyn World> = SimWorld::new(1);
    let (client, socket) = tokio::io::duplex(64);
    let requests = Arc::<RequestCount>::default();
    let server = TimeoutStream::new(socket, Arc::clone(&requests), Arc::clone(&world));
    Fixture { world, requests, client, server }
}

impl Fixture {
    /// The client sends a request, which is in flight until the returned guard is dropped.
    async fn send_request(&mut self) -> InFlight {
        self.client.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
        assert_eq!(self.server.read(&mut [0; 64]).await.unwrap(), 18);
        self.requests.begin()
    }

    /// How long the server reads before it times out.
    async fn read_until_timeout(&mut self) -> Duration {
        let began = self.world.mono();
        let mut buffer = [0; 64];
        loop {
            match self.server.read(&mut buffer).await {
                Ok(0) => panic!("the client is there"),
                Ok(_) => {}
                Err(error) => {
                    assert_eq!(error.kind(), ErrorKind::TimedOut, "{error}");
                    return self.world.mono().since(began);
                }
            }
        }
    }
}

fn assert_about(expected: Duration, found: Duration) {
    let slack = Duration::from_millis(50);
    assert!(found >= expected && found < expected + slack, "{found:?} instead of {expected:?}");
}

#[tokio::test(start_paused = true)]
async fn a_client_that_sends_nothing_times_out() {
    let mut fixture = fixture();
    assert_about(FIRST_MAX, fixture.read_until_timeout().await);
}

#[tokio::test(start_paused = true)]
async fn an_incomplete_head_times_out() {
    let mut fixture = fixture();
    fixture.client.write_all(b"GET / HT").await.unwrap();
    assert_about(HEAD_MAX, fixture.read_until_timeout().await);
}

#[tokio::test(start_paused = true)]
async fn a_trickling_head_does_not_extend_the_timeout() {
    let mut fixture = fixture();
    let world = Arc::clone(&fixture.world);
    let mut client = fixture.client;
    let dripping = async move {
        loop {
            client.write_all(b"x").await.unwrap();
            world.sleep(Duration::from_secs(1)).await;
        }
    };

    let (spare, _) = tokio::io::duplex(1);
    fixture.client = spare;
    tokio::select! {
        waited = fixture.read_until_timeout() => assert_about(HEAD_MAX, waited),
        () = dripping => {}
    }
}

#[tokio::test(start_paused = true)]
async fn no_timeout_applies_while_a_request_is_served() {
    let mut fixture = fixture();
    let busy = fixture.send_request().await;
    let mut buffer = [0; 64];
    let long = fixture.world.sleep(IDLE_MAX * 10);
    tokio::select! {
        () = long => {}
        read = fixture.server.read(&mut buffer) => panic!("{read:?}"),
    }
    drop(busy);
    // The idle timeout starts when the request ends.
    assert_about(IDLE_MAX, fixture.read_until_timeout().await);
}

#[tokio::test(start_paused = true)]
async fn each_request_resets_the_idle_timeout() {
    let mut fixture = fixture();
    for _ in 0..3 {
        fixture.world.sleep(IDLE_MAX / 2).await;
        drop(fixture.send_request().await);
    }
    assert_about(IDLE_MAX, fixture.read_until_timeout().await);
}

#[tokio::test(start_paused = true)]
async fn http2_has_no_read_timeout() {
    let mut fixture = fixture();
    fixture.client.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.unwrap();
    let long = fixture.world.sleep(IDLE_MAX * 10);
    tokio::select! {
        () = long => {}
        waited = fixture.read_until_timeout() => panic!("given up after {waited:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_that_does_not_read_times_out() {
    let mut fixture = fixture();
    let began = fixture.world.mono();
    let error = fixture.server.write_all(&[0; 1024]).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::TimedOut);
    assert_about(STALL_MAX, fixture.world.mono().since(began));
    drop(fixture.client);
}

#[tokio::test(start_paused = true)]
async fn a_client_that_reads_slowly_is_waited_for() {
    let fixture = fixture();
    let world = fixture.world;
    let mut client = fixture.client;
    let mut server = fixture.server;
    let reading = async {
        let mut buffer = [0; 8];
        for _ in 0..8 {
            world.sleep(STALL_MAX / 2).await;
            client.read_exact(&mut buffer).await.unwrap();
        }
    };

    let writing = server.write_all(&[0; 128]);
    let (written, ()) = tokio::join!(writing, reading);
    written.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_client_that_stops_sending_is_served_for_a_while() {
    let mut fixture = fixture();
    let busy = fixture.send_request().await;
    let mut buffer = [0; 64];
    fixture.client.shutdown().await.unwrap();
    let began = fixture.world.mono();
    assert_eq!(fixture.server.read(&mut buffer).await.unwrap(), 0);
    assert_about(HALF_CLOSED_MAX, fixture.world.mono().since(began));
    drop(busy);
}

#[tokio::test(start_paused = true)]
async fn a_late_eof_ends_the_request_at_once() {
    let mut fixture = fixture();
    let _busy = fixture.send_request().await;
    fixture.world.sleep(2 * DONE_WITHIN).await;
    fixture.client.shutdown().await.unwrap();
    let began = fixture.world.mono();
    assert_eq!(fixture.server.read(&mut [0; 64]).await.unwrap(), 0);
    assert_about(Duration::ZERO, fixture.world.mono().since(began));
}

#[tokio::test(start_paused = true)]
async fn an_eof_between_requests_is_passed_on_at_once() {
    let mut fixture = fixture();
    let began = fixture.world.mono();
    fixture.client.shutdown().await.unwrap();
    assert_eq!(fixture.server.read(&mut [0; 64]).await.unwrap(), 0);
    assert_about(Duration::ZERO, fixture.world.mono().since(began));
}

#[tokio::test(start_paused = true)]
async fn a_closing_connection_discards_what_the_client_is_still_sending() {
    let pause = LINGER_IDLE / 2;
    for (pieces, lingers) in [(0, Duration::ZERO), (3, 2 * pause + LINGER_IDLE), (99, LINGER_MAX)] {
        let Fixture { world, mut client, mut server, .. } = fixture();
        let began = world.mono();
        let sending = async {
            for _ in 0..pieces {
                client.write_all(&[b'x'; 64]).await.unwrap();
                world.sleep(pause).await;
            }
            std::future::pending().await
        };

        tokio::select! {
            biased;
            () = sending => {}
            closed = server.shutdown() => closed.unwrap(),
        }
        assert_about(lingers, world.mono().since(began));
    }
}
