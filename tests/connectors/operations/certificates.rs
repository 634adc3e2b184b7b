//! Certificates are rotated under a running app. It is the binary's, since the trusted authorities are a process's.

use crate::postgres_node::component;
use outrigger_tests::{
    App, Folder, Node, Start, eventually, ports,
    servers::{Nats, RabbitMq, Redis},
};
use serde_json::json;
use std::{fs, process::Command};

/// `authority.crt`, and the keys and certificates of `server` and `client`. Each is replaced in place.
struct Certificates(Folder);

impl Certificates {
    fn new() -> Self {
        let all = Self(Folder::new("certificates").unwrap());
        all.change_authority();
        all
    }

    fn path(&self, name: &str) -> String {
        self.0.join(name).display().to_string()
    }

    fn make(&self, name: &str, more: &str) {
        let words = format!(
            "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={name} -keyout {name}.key -out {name}.crt {more}"
        );
        let mut command = Command::new("openssl");
        let made =
            command.args(words.split_whitespace()).current_dir(self.0.path()).output().unwrap();
        assert!(made.status.success(), "{made:?}");
    }

    fn renew(&self, name: &str) {
        let more = "-CA authority.crt -CAkey authority.key -addext subjectAltName=DNS:localhost \
            -addext basicConstraints=critical,CA:FALSE";
        self.make(name, more);
    }

    fn change_authority(&self) {
        self.make("authority", "");
        self.renew("server");
        self.renew("client");
        let text = |name| fs::read_to_string(self.0.join(name)).unwrap();
        let secrets = json!({ "crt": text("client.crt"), "key": text("client.key") });
        self.0.write("secrets.json", &secrets.to_string()).unwrap();
    }
}

fn v1(name: &str, kind: &str, entries: &[(&str, &str)]) -> String {
    component(name, kind, entries).replace("\"v2\"", "\"v1\"")
}

/// Events flow after the server's certificate is renewed, and after all are replaced under another authority. `reload`
/// makes the server read its files and end its connections; `announce` is what the runtime needs to see a new client certificate.
fn rotate(
    all: &Certificates,
    start: Start,
    mut reload: impl FnMut(),
    announce: impl FnOnce(&Node),
) {
    let app = App::subscriber("bus", &["shop.paid"]).unwrap();
    let start = start.app_port(app.port).environment("SSL_CERT_FILE", all.path("authority.crt"));
    let node = start.ready().unwrap();
    let flows = |step: &str| {
        eventually(&format!("publishing {step}"), || {
            node.post("/v1.0/publish/bus/shop.paid", &json!(step))
                .ok()
                .filter(|it| it.status == 204)
        });
        eventually(&format!("delivery {step}"), || {
            app.bodies("/on/shop.paid").into_iter().find(|event| event["data"] == step)
        });
    };
    flows("at first");
    all.renew("server");
    reload();
    flows("after a renewal");
    all.change_authority();
    reload();
    announce(&node);
    flows("under another authority");
}

#[test]
fn of_redis() {
    let all = Certificates::new();
    let port = ports::free().to_string();
    let [authority, crt, key] =
        ["authority.crt", "server.crt", "server.key"].map(|name| all.path(name));
    let files = ["--tls-ca-cert-file", &authority, "--tls-cert-file", &crt, "--tls-key-file", &key];
    let server = Redis::start(&[&files[..], &["--tls-port", &port]].concat()).unwrap();
    let address = format!("localhost:{port}");
    let entries = [("redisHost", &*address), ("enableTLS", "true"), ("redeliverInterval", "1s")];
    let mut bus: serde_json::Value = v1("bus", "pubsub.redis", &entries).parse().unwrap();
    bus["auth"] = json!({ "secretStore": "safe" });
    for (name, secret) in [("clientCert", "crt"), ("clientKey", "key")] {
        let entry = json!({ "name": name, "secretKeyRef": { "name": secret } });
        bus["spec"]["metadata"].as_array_mut().unwrap().push(entry);
    }
    let safe = v1("safe", "secretstores.local.file", &[("secretsFile", &all.path("secrets.json"))]);
    let start =
        Start::sidecar("shop").resource("bus.yaml", &bus.to_string()).resource("safe.yaml", &safe);
    let reload = || {
        assert_eq!(server.cli(&["CONFIG", "SET", "tls-cert-file", &crt]).unwrap(), "OK");
        server.cli(&["CLIENT", "KILL", "TYPE", "normal"]).unwrap();
    };
    rotate(&all, start, reload, |node| {
        node.home.write("resources/other.yaml", &v1("other", "state.in-memory", &[])).unwrap();
    });
}

#[test]
fn of_nats() {
    let all = Certificates::new();
    let [authority, crt, key] =
        ["authority.crt", "server.crt", "server.key"].map(|name| all.path(name));
    // The stream is created without TLS.
    let settings = format!(
        "allow_non_tls: true\ntls {{ ca_file: {authority:?}, cert_file: {crt:?}, key_file: {key:?}, verify: true }}"
    );
    all.0.write("nats.conf", &settings).unwrap();
    let mut server = Nats::start(&["-c", &all.path("nats.conf")]).unwrap();
    server.make_stream("shop").unwrap();
    let entries = [
        ("natsURL", &*format!("tls://localhost:{}", server.port)),
        ("tls_client_cert", &all.path("client.crt")),
        ("tls_client_key", &all.path("client.key")),
        ("ackWait", "1s"),
    ];
    let start =
        Start::sidecar("shop").resource("bus.yaml", &v1("bus", "pubsub.jetstream", &entries));
    let reload = || {
        server.kill();
        server.restart().unwrap();
    };
    rotate(&all, start, reload, |_| {});
}

#[test]
fn rabbitmq_takes_a_certificate_as_the_login() {
    let all = Certificates::new();
    let port = ports::free();
    let [authority, crt, key] =
        ["authority.crt", "server.crt", "server.key"].map(|name| all.path(name));
    let _server = RabbitMq::start(&format!(
        "listeners.ssl.1 = 127.0.0.1:{port}\nssl_options.cacertfile = {authority}\n\
         ssl_options.certfile = {crt}\nssl_options.keyfile = {key}\nssl_options.verify = verify_peer\n\
         auth_mechanisms.1 = EXTERNAL\nssl_cert_login_from = common_name\ndefault_user = client"
    ))
    .unwrap();
    let text = |of: &Certificates, name: &str| fs::read_to_string(of.path(name)).unwrap();
    let mut start = Start::sidecar("shop");
    for (name, trusted) in [("bus", &all), ("wary", &Certificates::new())] {
        let entries = [
            ("connectionString", &*format!("amqps://localhost:{port}")),
            ("caCert", &text(trusted, "authority.crt")),
            ("clientCert", &text(&all, "client.crt")),
            ("clientKey", &text(&all, "client.key")),
            ("saslExternal", "true"),
        ];
        start = start.resource(&format!("{name}.yaml"), &v1(name, "pubsub.rabbitmq", &entries));
    }
    let node = start.ready().unwrap();
    let publish = |name| node.post(&format!("/v1.0/publish/{name}/paid"), &json!(1)).unwrap();
    eventually("a publish", || (publish("bus").status == 204).then_some(()));
    let refused = publish("wary").text();
    assert!(refused.contains("TLS handshake"), "{refused}");
}
