//! The client against providers that differ as RFC 6749 allows, on simulated time.

use super::{AuthStyle, Token, TokenClient, TokenError, token_in};
use base64::{
    Engine,
    engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD},
};
use bytes::Bytes;
use http::{HeaderMap, Response, StatusCode};
use outrigger_kernel::{Wall, World};
use outrigger_sim::SimWorld;
use serde_json::{Value, json};
use std::{cell::RefCell, future::ready, time::Duration};

fn response(status: u16, body: &Value) -> Response<Bytes> {
    Response::builder().status(status).body(body.to_string().into()).unwrap()
}

/// Returns the result, and the requests that were sent: each as its Basic login and its form.
async fn fetch(
    client: &TokenClient,
    world: &dyn World,
    provider: impl Fn(&str) -> Response<Bytes>,
) -> (Result<Token, TokenError>, Vec<String>) {
    let requests = RefCell::new(Vec::new());
    let post = |headers: HeaderMap, form: Bytes| {
        let login = headers.get("authorization").map(|it| &it.as_bytes()["Basic ".len()..]);
        let login = String::from_utf8(STANDARD.decode(login.unwrap_or_default()).unwrap()).unwrap();
        let request = format!("{login} {}", str::from_utf8(&form).unwrap());
        let response = provider(&request);
        requests.borrow_mut().push(request);
        ready(Ok::<_, std::convert::Infallible>(response))
    };
    (client.fetch(world, post).await, requests.take())
}

#[tokio::test(start_paused = true)]
async fn the_secret_goes_into_the_form_if_the_provider_wants_it_there() {
    let world = SimWorld::new(1);
    let client = TokenClient::new("my-app", "a_b&c", "read, write");
    let provider = |request: &str| match request.contains("client_secret=") {
        true => response(200, &json!({"access_token": "t"})),
        false => response(401, &json!({"error": "invalid_client"})),
    };
    let form = "grant_type=client_credentials&scope=read%20write";
    let in_form = format!(" {form}&client_id=my-app&client_secret=a_b%26c");
    let (token, requests) = fetch(&client, &*world, provider).await;
    assert_eq!(token.unwrap().value, "t");
    assert_eq!(requests, [format!("my-app:a_b%26c {form}"), in_form.clone()]);
    assert_eq!(fetch(&client, &*world, provider).await.1, [in_form], "the style is remembered");

    let only_basic = TokenClient::new("id", "s", "").with_style(AuthStyle::Basic);
    let only_basic = only_basic.with_parameters("grant_type=other&audience=a");
    let (token, requests) = fetch(&only_basic, &*world, provider).await;
    assert_eq!(token.err().unwrap().to_string(), "answered 401 Unauthorized (invalid_client)");
    assert_eq!(requests, ["id:s grant_type=other&audience=a"]);
}

#[tokio::test(start_paused = true)]
async fn a_provider_is_left_alone_after_a_failure_for_as_long_as_it_asks() {
    let world = SimWorld::new(1);
    let client = TokenClient::new("id", "s", "a");
    let busy = |_: &str| {
        Response::builder().status(429).header("retry-after", "60").body(Bytes::new()).unwrap()
    };
    for (seconds, count) in [(0, 1), (59, 0), (2, 1)] {
        world.sleep(Duration::from_secs(seconds)).await;
        let (token, requests) = fetch(&client, &*world, busy).await;
        assert_eq!(token.err(), Some(TokenError::Busy(StatusCode::TOO_MANY_REQUESTS)));
        assert_eq!(requests.len(), count);
    }

    let client = TokenClient::new("id", "wrong", "a");
    let mut count = 0;
    for _ in 0..600 {
        count += fetch(&client, &*world, |_| response(401, &Value::Null)).await.1.len();
        world.sleep(Duration::from_millis(100)).await;
    }
    assert!((10..30).contains(&count), "{count} requests in a minute");
}

#[test]
fn the_lifetime_comes_from_the_response_or_else_from_the_token() {
    let jwt =
        |exp: u64| format!("e30.{}.", URL_SAFE_NO_PAD.encode(json!({"exp": exp}).to_string()));
    for (body, seconds) in [
        (json!({"access_token": jwt(1_006), "expires_in": 60}), 60),
        (json!({"access_token": "t", "expires_in": "60"}), 60),
        (json!({"access_token": "t", "expires_in": 60.0}), 60),
        (json!({"access_token": "t", "expires_in": 1e12}), 86_400),
        (json!({"access_token": jwt(1_006)}), 6),
        (json!({"access_token": jwt(1_006), "expires_in": 0}), 6),
        (json!({"access_token": jwt(900)}), 300),
        (json!({"access_token": "opaque"}), 300),
    ] {
        assert_eq!(token_in(&body, Wall(1_000_000)).unwrap().lifetime.as_secs(), seconds, "{body}");
    }
}
