//! What a gateway needs to face the internet.

use super::*;
use std::{
    io::Write,
    net::TcpListener,
    sync::{Arc, atomic::AtomicUsize},
};

#[test]
fn the_proxy_protocol_names_the_client_for_address_lists_and_the_log() -> Result<()> {
    let port = ports::free();
    let files = listeners(
        &json!({"outrigger.dev/proxy-protocol": "true"}),
        &json!({"listeners": [{"name": "l", "port": port}]}),
    ) + &guarded(
        "office",
        "{addresses: {allow: '192.0.2.0/24, 2001:db8::/32', deny: [192.0.2.8]}}",
    );
    let shop = Shop::open(&files, |it| {
        it.flag("--trusted-proxies", "127.0.0.1")
            .switch("--enable-api-logging")
            .flag("--log-level", "info")
    })?;
    let status = |header: &[u8]| {
        let mut connection = Connection::open(port).ok()?;
        header.chunks(5).try_for_each(|part| connection.raw(part)).ok()?;
        Some(
            connection
                .request("GET", "/office", &[("x-forwarded-for", "\u{e9}, 192.0.2.9")], b"")
                .ok()?
                .status,
        )
    };
    assert_eq!(status(b"PROXY TCP4 192.0.2.7 192.0.2.1 5000 80\r\n"), Some(200));
    assert_eq!(status(b"PROXY TCP6 2001:db8::7 ::1 5000 80\r\n"), Some(200));
    assert_eq!(status(b"PROXY TCP4 198.51.100.7 192.0.2.1 5000 80\r\n"), Some(403));
    assert_eq!(
        status(b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\xc0\0\x02\x08\xc0\0\x02\x01\x13\x88\0\x50"),
        Some(403)
    );
    // The balancer's own request, whose forwarding header counts.
    assert_eq!(status(b"PROXY UNKNOWN\r\n"), Some(200));
    assert_eq!(status(b""), None);
    eventually("the log", || {
        ["192.0.2.8", "192.0.2.9"].iter().all(|it| shop.gateway.log().contains(it)).then_some(())
    });
    Ok(())
}

#[test]
fn several_policies_limit_compress_and_number_a_request() -> Result<()> {
    let shop = Shop::open(
        &guarded_by("large", &["{requestId: {}, maxBodySize: 1Ki}", "{compression: {}}"]),
        |it| it,
    )?;
    let plain = shop.get("/large", &[]);
    let packed = shop.get("/large", &[("accept-encoding", "gzip")]);
    assert_eq!(
        [plain.header("vary"), packed.header("etag")],
        [Some("accept-encoding"), Some("\"7+gzip\"")]
    );
    assert_eq!(
        shop.get("/large/a", &[("if-match", "\"7+gzip\"")]).json()["headers"]["if-match"],
        "\"7\""
    );
    assert!(packed.body.len() * 20 < plain.body.len());
    for version in ["--http1.1", "--http2-prior-knowledge"] {
        assert!(
            curl(
                &shop.gateway.home,
                &format!("{version} --compressed 127.0.0.1:{}/large", shop.port)
            ) == Some(plain.text())
        );
    }
    let post = |bytes| {
        http::send(shop.port, "POST", "/large/a", &[("x-request-id", "forged")], &vec![0; bytes])
    };
    let accepted = post(1_024)?;
    let refused = post(1_025)?;
    assert_eq!(
        accepted.json()["headers"]["x-request-id"],
        accepted.header("x-request-id").unwrap()
    );
    assert_eq!((refused.status, refused.header("x-request-id").map(str::len)), (413, Some(36)));
    let chunked = format!(
        "POST /large HTTP/1.1\r\nhost: a\r\ntransfer-encoding: chunked\r\n\r\n401\r\n{}\r\n",
        "a".repeat(0x401)
    );
    assert_eq!(shop.raw(&chunked)?.status, 413);
    Ok(())
}

#[test]
fn replicas_share_a_rate_limit_exactly() -> Result<()> {
    let files = guarded("few", "{rateLimit: {calls: 30, period: 24h, shared: true}}");
    let shop = Shop::open(&files, |it| it)?;
    let other = ports::free();
    let _replica = Start::gateway(other, &files).data(&shop.sidecar.data).ready()?;
    let refusals = |port| {
        (0..15).filter(|_| http::send(port, "GET", "/few", &[], b"").unwrap().status == 429).count()
    };
    let refused: usize = thread::scope(|scope| {
        let clients =
            [shop.port, other, shop.port, other].map(|port| scope.spawn(move || refusals(port)));
        clients.into_iter().map(|it| it.join().unwrap()).sum()
    });
    assert_eq!(refused, 30);
    Ok(())
}

#[test]
fn a_mirror_gets_copies_and_one_that_hangs_holds_up_nothing() -> Result<()> {
    let shadow = App::start(|_| Reply::status(500))?;
    let deaf = TcpListener::bind("127.0.0.1:0")?;
    let filters = [("shadow", 100), ("deaf", 100), ("shadow", 0)].map(|(name, percent)| json!({"type": "RequestMirror", "requestMirror": {"backendRef": {"name": name}, "percent": percent}}));
    let files = route("all", &[&format!("filters: {}, {TO_SHOP}", json!(filters))])
        + &endpoint("shadow", shadow.port)
        + &endpoint("deaf", deaf.local_addr()?.port());
    let shop = Shop::open(&files, |it| it)?;
    for (index, bytes) in [0, 10, 1 << 20].into_iter().enumerate() {
        assert_eq!(
            http::send(shop.port, "POST", "/a", &[], &vec![7; bytes])?.json()["bytes"],
            bytes
        );
        let copy = eventually("the copy", || shadow.seen().get(index).cloned());
        assert_eq!((copy.body.len(), copy.header("outrigger-mirror")), (bytes, Some("1")));
    }
    Ok(())
}

#[test]
fn slow_readers_do_not_take_all_connections_of_a_backend() -> Result<()> {
    const READERS: usize = 1_050;
    let (_, files_max) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, files_max, files_max)?;
    let backend = TcpListener::bind("127.0.0.1:0")?;
    let port = ports::free();
    let _gateway = Start::gateway(
        port,
        &(route("all", &[TO_SHOP]) + &endpoint("shop", backend.local_addr()?.port())),
    )
    .ready()?;
    let served = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&served);
    let serving = thread::Builder::new().spawn(move || {
        let start =
            format!("HTTP/1.1 200 OK\r\ncontent-length: 9999999\r\n\r\n{}", "a".repeat(600_000));
        let respond = |socket: std::io::Result<std::net::TcpStream>| {
            let mut socket = socket.unwrap();
            socket.peek(&mut [0]).unwrap();
            socket.write_all(start.as_bytes()).unwrap();
            counted.fetch_add(1, Ordering::Relaxed);
            socket
        };
        backend.incoming().take(READERS).map(respond).collect::<Vec<_>>()
    })?;
    let mut readers = Vec::new();
    for number in 0..READERS {
        readers.push(Connection::open(port)?);
        readers[number].raw(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n")?;
        eventually("room in the backend's queue", || {
            (served.load(Ordering::Relaxed) + 100 > number).then_some(())
        });
    }
    eventually("the last reader", || serving.is_finished().then_some(()));
    assert_eq!(served.load(Ordering::Relaxed), READERS);
    Ok(())
}

#[test]
fn an_app_gets_the_deadline_of_its_route_and_has_pages_where_it_has_no_callbacks() -> Result<()> {
    let shop =
        Shop::open(&route("all", &[&format!("timeouts: {{request: 60s}}, {TO_SHOP}")]), |it| it)?;
    let left: u32 =
        shop.get("/a", &[]).json()["headers"]["outrigger-timeout-ms"].as_str().unwrap().parse()?;
    assert!((30_000..60_000).contains(&left), "{left}");
    for path in ["/job/welder", "/actors/garbo/films"] {
        eventually(path, || (shop.get(path, &[]).status == 200).then_some(()));
    }
    shop.sidecar.post("/v1.0-alpha1/jobs/nightly", &json!({"dueTime": "24h"}))?;
    eventually("the first job", || (shop.get("/job/nightly", &[]).status == 404).then_some(()));
    Ok(())
}

#[test]
fn a_gateway_of_another_controller_loads_and_a_lost_route_is_refused() -> Result<()> {
    let [web, grpc] = [(); 2].map(|()| ports::free());
    let listener = |port: u16, kind: &str| json!({"name": kind, "port": port, "allowedRoutes": {"kinds": [{"kind": kind}], "namespaces": {"from": "Selector", "selector": {}}}});
    let spec = json!({"infrastructure": {"labels": {}}, "addresses": [{"type": "NamedAddress", "value": "a"}], "listeners": [listener(web, "HTTPRoute"), listener(grpc, "GRPCRoute")]});
    let routes = route("all, namespace: web", &[TO_SHOP]);
    let _shop = Shop::open(&(listeners(&json!({}), &spec) + &routes), |it| it)?;
    assert_eq!(
        [web, grpc].map(|port| http::send(port, "GET", "/a", &[], b"").unwrap().status),
        [200, 404]
    );
    let mut refused =
        Start::gateway(ports::free(), &routes).flag("--namespace", "default").launch()?;
    assert!(
        !refused.wait(wait::SOON)?.success() && refused.log().contains("its namespace is web"),
        "{}",
        refused.log()
    );
    Ok(())
}
