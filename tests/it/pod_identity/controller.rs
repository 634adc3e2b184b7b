//! A pod that has an outdated root of the store asks the controller, which is a mock here.

use super::{Store, root, until_logged};
use crate::remote_store::set;
use anyhow::{Result, ensure};
use outrigger_kubernetes::names::STORE_ROOT_PATH;
use outrigger_tests::{Folder, cluster::SECRET, servers::make_certificate};
use serde_json::json;
use std::{
    fs,
    io::{BufRead, BufReader, Write},
    net::{TcpListener, TcpStream},
    sync::Arc,
    thread,
};
use tokio_rustls::rustls::{
    ServerConfig, ServerConnection, StreamOwned,
    crypto::aws_lc_rs,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
};

/// Serves the store's root, and no resources.
struct Controller {
    url: String,
    certificate: String,
}

impl Controller {
    #[expect(clippy::disallowed_methods, reason = "it serves a real process")]
    fn start() -> Result<Self> {
        let folder = Folder::new("controller")?;
        make_certificate(folder.path())?;
        let certificate = fs::read_to_string(folder.join("server.crt"))?;
        let config = ServerConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_single_cert(
                vec![CertificateDer::from_pem_slice(certificate.as_bytes())?],
                PrivateKeyDer::from_pem_file(folder.join("server.key"))?,
            )?;
        let config = Arc::new(config);
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let url = format!("https://localhost:{}", listener.local_addr()?.port());
        thread::spawn(move || {
            for socket in listener.incoming().map_while(Result::ok) {
                drop(respond(socket, Arc::clone(&config)));
            }
        });
        Ok(Self { url, certificate })
    }
}

fn respond(socket: TcpStream, config: Arc<ServerConfig>) -> Result<()> {
    let mut stream = StreamOwned::new(ServerConnection::new(config)?, socket);
    let mut request = String::new();
    BufReader::new(&mut stream).read_line(&mut request)?;
    ensure!(request.contains(STORE_ROOT_PATH));
    let body = format!("{}\n", json!(root(SECRET)?));
    write!(stream, "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len())?;
    Ok(stream.flush()?)
}

#[test]
fn a_rebooted_pod_gets_the_current_root_from_the_controller_that_it_trusts() -> Result<()> {
    let store = Store::of(1)?;
    let controller = Controller::start()?;
    let memory = Folder::new("memory")?;
    let former_root = root("the secret when the pod was created")?;
    let outdated = |start| {
        let start = store.with_token(start, "outrigger:live:shop")?;
        anyhow::Ok(start.data(memory.path()).environment("OUTRIGGER_STORE_ROOT", &former_root))
    };
    let asking = |url: &str| {
        outdated(store.without_resources("live", "shop"))?
            .environment("OUTRIGGER_CONTROLLER", url)
            .environment("OUTRIGGER_CONTROLLER_ROOT", &controller.certificate)
            .launch()
    };
    until_logged(&asking(&Controller::start()?.url)?, "has another secret");
    // A sidecar asks for its resources once it has a certificate.
    until_logged(&asking(&controller.url)?, "cannot get resources from the controller");
    set(&outdated(store.sidecar("live", "shop"))?.ready()?, "k", &json!(1))
}
