//! The header `Date` of responses, which is formatted once a second.

use http::{HeaderMap, HeaderValue, header::DATE};
use outrigger_calls::{grpc::is_native_grpc, header_value, never_index_changing_values};
use outrigger_kernel::{Mono, World};
use parking_lot::Mutex;
use std::{
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

const MILLIS_PER_SECOND: u64 = 1_000;
/// What precedes the value in a line of HTTP/1.1.
const NAME: &str = "date: ";

/// The date for the responses of one connection.
#[derive(Default)]
pub(super) struct Date {
    line: String,
    valid_until: Option<Mono>,
}

impl Date {
    /// The header as a line of HTTP/1.1.
    pub(super) fn line(&mut self, world: &dyn World) -> &str {
        let now = world.mono();
        if self.valid_until.is_none_or(|until| until <= now) {
            let millis = world.wall().0;
            let rest_of_second = MILLIS_PER_SECOND - millis % MILLIS_PER_SECOND;
            let date = httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_millis(millis));
            self.line = format!("{NAME}{date}\r\n");
            self.valid_until = Some(now.plus(Duration::from_millis(rest_of_second)));
        }
        &self.line
    }

    fn value(&mut self, world: &dyn World) -> HeaderValue {
        let date = self.line(world)[NAME.len()..].trim_end();
        header_value(date).expect("a date is ASCII")
    }
}

/// Dates the responses of an HTTP/2 connection. hyper would do that too, but it puts each date into the header table.
pub(super) struct Http2Dates {
    world: Arc<dyn World>,
    date: Mutex<Date>,
}

impl Http2Dates {
    pub(super) fn new(world: Arc<dyn World>) -> Self {
        Self { world, date: Mutex::default() }
    }

    /// Completes the `headers` of a response. Those of gRPC get no date, as with grpc-go, since its clients would show it as metadata.
    pub(super) fn complete(&self, headers: &mut HeaderMap) {
        if !is_native_grpc(headers) {
            headers.entry(DATE).or_insert_with(|| self.date.lock().value(&*self.world));
        }
        never_index_changing_values(headers);
    }
}

#[cfg(test)]
mod tests {
    use crate::listener::{
        connection::{builder, connection},
        peers::LIMITS,
    };
    use http::{
        HeaderName, HeaderValue, Request, Response,
        header::{CONTENT_TYPE, DATE},
    };
    use hyper::{body::Incoming, client::conn::http2::handshake};
    use hyper_util::rt::{TokioExecutor, TokioIo};
    use outrigger_calls::Body;
    use outrigger_kernel::World;
    use outrigger_sim::SimWorld;
    use std::{
        sync::Arc,
        time::{Duration, UNIX_EPOCH},
    };

    const PAUSE: Duration = Duration::from_secs(2);

    /// The dates that a client reads in two responses with this header, [`PAUSE`] apart.
    async fn dates(
        world: Arc<dyn World>,
        name: HeaderName,
        value: &'static str,
    ) -> Vec<Option<HeaderValue>> {
        let answer = move |_: Request<Incoming>| {
            let response = Response::builder().header(&name, value).body(Body::default());
            std::future::ready(response.unwrap())
        };
        let (client, socket) = tokio::io::duplex(1 << 16);
        let served = connection(&builder(&world, LIMITS), &world, socket, answer);
        drop(world.spawn("server", Box::pin(async { drop(served.await) })));
        let (mut sender, driven) =
            handshake(TokioExecutor::new(), TokioIo::new(client)).await.unwrap();
        drop(world.spawn("client", Box::pin(async { drop(driven.await) })));

        let mut dates = Vec::new();
        for _ in 0..2 {
            let request = Request::get("http://a/").body(Body::default()).unwrap();
            dates.push(sender.send_request(request).await.unwrap().headers_mut().remove(DATE));
            world.sleep(PAUSE).await;
        }
        dates
    }

    #[tokio::test(start_paused = true)]
    async fn a_response_has_the_current_date_even_if_it_is_grpc_web() {
        let world = SimWorld::new(1);
        let begun = UNIX_EPOCH + Duration::from_millis(world.wall().0);
        let expected = [begun, begun + PAUSE].map(|at| httpdate::fmt_http_date(at).parse().ok());
        assert_eq!(dates(world, CONTENT_TYPE, "application/grpc-web+proto").await, expected);
    }

    #[tokio::test(start_paused = true)]
    async fn the_date_of_an_app_stays() {
        let of_app = "Sat, 31 Jan 2026 08:00:00 GMT";
        let expected = vec![Some(HeaderValue::from_static(of_app)); 2];
        assert_eq!(dates(SimWorld::new(1), DATE, of_app).await, expected);
    }

    #[tokio::test(start_paused = true)]
    async fn a_response_of_grpc_has_none() {
        assert_eq!(dates(SimWorld::new(1), CONTENT_TYPE, "application/grpc").await, [None, None]);
    }

    #[tokio::test(start_paused = true)]
    async fn no_date_enters_the_header_table() {
        let mut headers = http::HeaderMap::new();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));
        super::Http2Dates::new(SimWorld::new(1)).complete(&mut headers);
        assert!(headers[DATE].is_sensitive());
        assert!(!headers[CONTENT_TYPE].is_sensitive());
    }
}
