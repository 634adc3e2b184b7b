//! Requests through a proxy.

use super::{
    external::Pki,
    servers::{Server, get, post, read_head, text, within_long, write},
};
use crate::{
    AddressScope, Base, NoProxy, OutboundClient, OutboundSettings, body,
    discovery::{DnsClient, DnsSettings},
    http_client::Proxies,
};
use http::Response;
use outrigger_sim::SimWorld;
use std::sync::Arc;
use tokio::net::TcpStream;

/// A client with `proxy` for both schemes, to which `shop.test` and `other.test` are this machine.
pub(super) fn client(world: &Arc<SimWorld>, proxy: &str) -> Arc<OutboundClient> {
    let proxies = Proxies::of(&[("HTTP_PROXY", proxy), ("HTTPS_PROXY", proxy)]);
    let mut client =
        OutboundClient::with_proxies(OutboundSettings::default(), proxies, world.clone());
    let hosts = "127.0.0.1 shop.test\n127.0.0.1 other.test\n".to_owned();
    let settings = DnsSettings { hosts, ..DnsSettings::default() };
    Arc::get_mut(&mut client).unwrap().dns = DnsClient::new(world.clone(), settings);
    client
}

/// Responds with the target of a request, and its login for a proxy.
async fn echo(world: &Arc<SimWorld>) -> Server {
    Server::http1(world, |request| async move {
        let login = request.headers().get("proxy-authorization");
        let login = login.map_or("-", |it| it.to_str().unwrap());
        Response::new(body::full(format!("{} {login}", request.uri())))
    })
    .await
}

fn shop(server: &Server) -> Base {
    Base::parse(&format!("http://shop.test:{}/v1", server.address.port())).unwrap()
}

#[tokio::test]
async fn plain_requests_are_forwarded_with_the_whole_url() {
    let world = SimWorld::new(1);
    let proxy = echo(&world).await;
    let service = echo(&world).await;
    let client = client(&world, &format!("ann:p%40ss@{}", proxy.address));
    let base = shop(&service);
    for _ in 0..3 {
        let response = client.send(&base, None, get("/a?b"), within_long(&world)).await.unwrap();
        let expected = format!("{}/a?b Basic YW5uOnBAc3M=", base.as_str());
        assert_eq!(text(response.into_body()).await, expected);
    }
    assert_eq!((proxy.accepted(), service.accepted()), (1, 0));

    let mut direct = get("/a");
    direct.extensions_mut().insert(NoProxy);
    let response = client.send(&base, None, direct, within_long(&world)).await.unwrap();
    assert_eq!(text(response.into_body()).await, "/v1/a -");
}

#[tokio::test]
async fn tls_goes_through_a_tunnel_and_is_verified() {
    let world = SimWorld::new(1);
    let pki = Pki::new();
    let service = pki.server(&world, false, &["h2"]).await;
    let address = service.address;
    let proxy = Server::raw(&world, move |mut socket, _| async move {
        let head = read_head(&mut socket).await.unwrap();
        assert!(
            head.starts_with("CONNECT ") && head.contains(&format!(".test:{} ", address.port()))
        );
        if !head.contains("Proxy-Authorization: Basic YW5uOnBAc3M=\r\n") {
            return write(&mut socket, "HTTP/1.1 407 Who\r\n\r\n").await;
        }
        write(&mut socket, "HTTP/1.0 200 Open\r\nVia: test\r\n\r\n").await;
        let mut onward = TcpStream::connect(address).await.unwrap();
        drop(tokio::io::copy_bidirectional(&mut socket, &mut onward).await);
    })
    .await;

    let send = async |password: &str, host: &str| {
        let client = client(&world, &format!("http://ann:{password}@{}", proxy.address));
        let base = Base::parse(&format!("https://{host}:{}", address.port())).unwrap();
        let tls = pki.trusting();
        let response = client.send(&base, Some(&tls), post("/a", "x"), within_long(&world)).await?;
        Ok::<_, crate::CallError>(text(response.into_body()).await)
    };
    let expected = format!("HTTP/2.0 shop.test:{} /a x", address.port());
    assert_eq!(send("p%40ss", "shop.test").await.unwrap(), expected);

    let misnamed = send("p%40ss", "other.test").await.unwrap_err().to_string();
    assert!(misnamed.contains("not valid for name"), "{misnamed}");
    let refused = send("hunter2", "shop.test").await.unwrap_err();
    let message = refused.to_string();
    assert!(refused.nothing_sent());
    assert!(message.contains("answered 407") && !message.contains("hunter2"), "{message}");
    assert_eq!(proxy.accepted(), 3);
}

#[tokio::test]
async fn an_unusable_proxy_is_not_bypassed() {
    let world = SimWorld::new(1);
    let service = echo(&world).await;
    let client = client(&world, &format!("socks5://ann:hunter2@{}", service.address));
    let result = client.send(&shop(&service), None, get("/"), within_long(&world)).await;
    let message = result.unwrap_err().to_string();
    assert!(message.contains("HTTP_PROXY") && !message.contains("hunter2"), "{message}");
    assert_eq!(service.accepted(), 0);
}

#[tokio::test]
async fn a_proxy_does_not_widen_the_scope() {
    let world = SimWorld::new(1);
    let server = echo(&world).await;
    let mut client = client(&world, &server.address.to_string());
    Arc::get_mut(&mut client).unwrap().settings.scope = AddressScope::Public;
    let result = client.send(&shop(&server), None, get("/"), within_long(&world)).await;
    assert!(result.unwrap_err().to_string().contains("public internet"));
    assert_eq!(server.accepted(), 0);
}

#[tokio::test]
async fn a_refused_login_is_not_taken_for_the_response_of_the_service() {
    let world = SimWorld::new(1);
    let proxy = super::redirects::service(&world).await;
    let client = client(&world, &proxy.address.to_string());
    let base = Base::parse(shop(&proxy).root()).unwrap();
    let error = client.send(&base, None, get("/407"), within_long(&world)).await.unwrap_err();
    assert!(error.nothing_sent() && error.to_string().contains("answered 407"), "{error}");
}
