//! Calls with large bodies between runtimes: of one machine, of two hosts directly, and relayed by the store's host.

use crate::{
    hosts::Host,
    remote_store::{app, invoked, lender},
};
use anyhow::{Result, ensure};
use outrigger_tests::{Folder, Node, Start, eventually, http::Connection, ports};
use std::{ffi::OsStr, thread, time::Duration};

const CART: &str = "\
import http.server, os, time
class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = 'HTTP/1.1'
    def respond(self, body):
        self.send_response(200)
        self.send_header('content-length', str(len(body)))
        self.end_headers()
        self.wfile.write(body)
    def do_GET(self):
        self.respond(bytes(40_000_000) if self.path == '/large' else b'[]')
    def do_POST(self):
        if self.path == '/deaf':
            time.sleep(600)
        if self.path == '/missing':
            return self.send_error(404)
        self.respond(b'%d' % len(self.rfile.read(int(self.headers['content-length']))))
    def log_message(self, *args): pass
http.server.ThreadingHTTPServer(('127.0.0.1', int(os.environ['APP_PORT'])), Handler).serve_forever()
";

#[derive(Clone, Copy)]
enum Way {
    OneMachine,
    Direct,
    Relayed,
}

fn post(caller: &Node, path: &str, bytes: usize) -> Result<(u16, String)> {
    let path = format!("/v1.0/invoke/cart/method/{path}");
    let answer = caller.send("POST", &path, &[], &vec![b'x'; bytes])?;
    Ok((answer.status, answer.text()))
}

fn large_calls(way: Way) -> Result<()> {
    let north = Host::new("large-n")?;
    let north_app = app("north")?;
    let _lender = lender(&north, &north_app)?;
    let instance = |start: Start, data: &Folder| -> Result<Start> {
        let of_another_host = |start: Start| -> Result<Start> {
            let token = north.ca_output(&["token", "--store", "-o", "name"])?;
            let store = format!("outrigger://127.0.0.1:{}", north.port);
            Ok(start.data(data.path()).flag("--store", &store).flag("--join-token", &token))
        };
        match way {
            Way::OneMachine => Ok(start.data(north.data.path())),
            Way::Direct => of_another_host(start),
            // That port is taken.
            Way::Relayed => of_another_host(start.flag("--direct-port", &north.port.to_string())),
        }
    };
    let folders = [Folder::new("large-1")?, Folder::new("large-2")?, Folder::new("large-3")?];
    // The store's own host has no direct routes.
    let caller = instance(Start::sidecar("shop"), &folders[2])?.ready()?;
    let port = ports::free();
    let cart = Start::run("cart", &["python3", "-c", CART].map(OsStr::new));
    let cart = cart.environment("APP_PORT", port.to_string()).app_port(port);
    let _cart = instance(cart, &folders[0])?.ready()?;
    eventually("cart", || invoked(&caller, "cart"));

    // The smaller upload fits into the relay's buffers, so its connection looks reusable to the caller.
    for bytes in [1_200_000, 3_000_000].repeat(40) {
        let (status, text) = post(&caller, "missing", bytes)?;
        ensure!(status == 404, "a response before the end of the upload became {status}: {text}");
    }

    let stall = |method: &str, path: &str, bytes: usize| -> Result<Connection> {
        let mut connection = Connection::open(caller.ports.http)?;
        let line = format!("{method} /v1.0/invoke/cart/method/{path} HTTP/1.1");
        connection
            .raw(format!("{line}\r\nhost: x\r\ncontent-length: {bytes}\r\n\r\n").as_bytes())?;
        connection.send_until_stalled(bytes)?;
        Ok(connection)
    };
    let stalled = [("GET", "large", 0), ("POST", "deaf", 100_000_000)].repeat(6).into_iter();
    let stalled = stalled.map(|(method, path, bytes)| stall(method, path, bytes));
    let stalled = stalled.collect::<Result<Vec<_>>>()?;
    ensure!(post(&caller, "count", 200_000)? == (200, "200000".to_owned()));
    drop(stalled);

    // The app of a new instance does not listen yet.
    let _starting =
        instance(Start::sidecar("cart").app_port(ports::free()), &folders[1])?.launch()?;
    eventually("two instances", || {
        let cart = caller.get("/v1.0-alpha1/registry/cart").ok()?.json();
        (cart["instances"].as_array()?.len() == 2).then_some(())
    });
    for bytes in [100_000, 3_000_000, 20_000_000] {
        // An instance that has refused a call is passed over for a second.
        thread::sleep(Duration::from_millis(1_100));
        for _ in 0..2 {
            let answer = post(&caller, "count", bytes)?;
            ensure!(answer == (200, bytes.to_string()), "{bytes} bytes: {answer:?}");
        }
    }
    Ok(())
}

#[test]
fn on_one_machine() -> Result<()> {
    large_calls(Way::OneMachine)
}

#[test]
fn directly_between_hosts() -> Result<()> {
    large_calls(Way::Direct)
}

#[test]
fn relayed_between_hosts() -> Result<()> {
    large_calls(Way::Relayed)
}

#[test]
fn only_an_early_response_announces_a_close() -> Result<()> {
    let node = Start::sidecar("shop").ready()?;
    let body = format!(r#"[{{"key":"k","value":"{}"}}]"#, "x".repeat(100_000));
    let head =
        |path| format!("POST {path} HTTP/1.1\r\nhost: x\r\ncontent-length: {}\r\n\r\n", body.len());
    let mut connection = Connection::open(node.ports.http)?;

    connection.raw((head("/v1.0/state/statestore") + &body).as_bytes())?;
    let saved = connection.response(true)?;
    assert_eq!((saved.status, saved.header("connection")), (204, None));

    connection.raw(head("/v1.0/missing").as_bytes())?;
    assert_eq!(connection.response(false)?.header("connection"), Some("close"));
    Ok(())
}
