//! Handshakes in which client and server must prove themselves to each other.

use super::{Fixture, HOUR};
use crate::{Identity, joining, peer};
use outrigger_kernel::Wall;
use rustls::{
    ClientConfig, ServerConfig,
    pki_types::{CertificateDer, ServerName, pem::PemObject},
};
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
use tokio_rustls::{TlsAcceptor, TlsConnector};

/// What each side has proved, or why the first of them broke off.
async fn shake(
    server: Arc<ServerConfig>,
    client: ClientConfig,
) -> Result<Option<(Identity, Wall)>, String> {
    let (near, far) = duplex(64 * 1024);
    let serve = async {
        let mut stream = TlsAcceptor::from(server).accept(far).await.map_err(|e| e.to_string())?;
        let shown = peer(stream.get_ref().1.peer_certificates()).map_err(|e| e.to_string())?;
        stream.write_all(b"hello").await.map_err(|e| e.to_string())?;
        stream.flush().await.map_err(|e| e.to_string())?;
        Ok::<_, String>(shown)
    };

    let call = async {
        let name = ServerName::try_from("x.app.outrigger").unwrap();
        let stream = TlsConnector::from(Arc::new(client)).connect(name, near).await;
        let mut stream = stream.map_err(|e| e.to_string())?;
        assert_eq!(stream.get_ref().1.alpn_protocol(), Some(b"h2".as_slice()));
        stream.read_exact(&mut [0; 5]).await.map_err(|e| e.to_string())
    };

    let (served, called) = tokio::join!(serve, call);
    match (served, called) {
        (Ok(shown), Ok(_)) => Ok(shown),
        (served, called) => {
            Err([served.err(), called.err()].into_iter().flatten().collect::<Vec<_>>().join("; "))
        }
    }
}

#[tokio::test(start_paused = true)]
async fn both_ends_prove_themselves() {
    let fixture = Fixture::new("public").await;
    let shop = fixture.workload("shop").await;
    let bank = fixture.workload("bank").await;
    let shown = shake(bank.server().unwrap(), shop.calling("", "bank").unwrap()).await.unwrap();
    let (who, until) = shown.unwrap();
    assert_eq!(who, shop.identity());
    assert_eq!(until, shop.expires());
}

#[tokio::test(start_paused = true)]
async fn a_caller_refuses_another_app_than_it_asked_for() {
    let fixture = Fixture::new("public").await;
    let shop = fixture.workload("shop").await;
    let bank = fixture.workload("bank").await;
    for (namespace, app) in [("", "bonk"), ("prod", "bank"), ("", "Bank")] {
        let outcome = shake(bank.server().unwrap(), shop.calling(namespace, app).unwrap()).await;
        assert!(outcome.unwrap_err().contains("ERR_IDENTITY_SOMEBODY_ELSE"));
    }
}

#[tokio::test(start_paused = true)]
async fn certificates_of_another_authority_are_refused_by_both_ends() {
    let fixture = Fixture::new("public").await;
    let other = Fixture::new("public").await;
    let shop = other.workload("shop").await;
    let bank = fixture.workload("bank").await;
    let outcome =
        shake(bank.server().unwrap(), shop.calling("", "bank").unwrap()).await.unwrap_err();
    assert!(outcome.contains("ERR_IDENTITY_UNTRUSTED"), "{outcome}");
    let joining =
        joining(&fixture.authority.token("", "shop").await.unwrap(), fixture.world.clone());
    let outcome = shake(bank.server().unwrap(), joining.unwrap()).await.unwrap_err();
    assert!(outcome.contains("ERR_IDENTITY_OTHER_ROOT"), "an app is no authority: {outcome}");
}

#[tokio::test(start_paused = true)]
async fn an_app_without_a_certificate_is_not_served() {
    let fixture = Fixture::new("public").await;
    let bank = fixture.workload("bank").await;
    let mut anonymous = fixture.workload("shop").await.calling("", "bank").unwrap();
    anonymous.client_auth_cert_resolver = Arc::new(
        rustls::client::AlwaysResolvesClientRawPublicKeys::new(Arc::clone(&bank.current().key)),
    );
    let outcome = shake(bank.server().unwrap(), anonymous).await.unwrap_err();
    assert!(!outcome.is_empty());

    // And without any at all.
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let roots = Arc::new({
        let mut store = rustls::RootCertStore::empty();
        let [_, _, roots] = bank.credentials().to_pem();
        store.add(CertificateDer::from_pem_slice(roots.as_bytes()).unwrap()).unwrap();
        store
    });

    let mut config = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.dangerous().set_certificate_verifier(Arc::new(TrustsAll));
    config.alpn_protocols = vec![b"h2".to_vec()];
    let outcome = shake(bank.server().unwrap(), config).await.unwrap_err();
    assert!(outcome.contains("no certificates"), "{outcome}");
}

/// A caller that trusts every certificate.
#[derive(Debug)]
struct TrustsAll;

impl rustls::client::danger::ServerCertVerifier for TrustsAll {
    fn verify_server_cert(
        &self,
        _: &rustls::pki_types::CertificateDer<'_>,
        _: &[rustls::pki_types::CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: rustls::pki_types::UnixTime,
    ) -> Result<rustls::client::danger::ServerCertVerified, rustls::Error> {
        Ok(rustls::client::danger::ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &rustls::pki_types::CertificateDer<'_>,
        _: &rustls::DigitallySignedStruct,
    ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
        Ok(rustls::client::danger::HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &rustls::pki_types::CertificateDer<'_>,
        _: &rustls::DigitallySignedStruct,
    ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
        Ok(rustls::client::danger::HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<rustls::SignatureScheme> {
        crate::crypto::algorithms().supported_schemes()
    }
}

#[tokio::test(start_paused = true)]
async fn an_authority_is_known_by_the_root_in_the_token() {
    let fixture = Fixture::new("public").await;
    let other = Fixture::new("public").await;
    let token = fixture.authority.token("", "shop").await.unwrap();
    let (server, _) = fixture.authority.server().await.unwrap();
    let config = || joining(&token, fixture.world.clone()).unwrap();
    assert_eq!(shake(server, config()).await.unwrap(), None);
    let (stranger, _) = other.authority.server().await.unwrap();
    let outcome = shake(stranger, config()).await.unwrap_err();
    assert!(outcome.contains("ERR_IDENTITY_OTHER_ROOT"), "{outcome}");

    // Also when the root has been followed by another since.
    fixture.authority.rotate().await.unwrap();
    let (server, _) = fixture.authority.server().await.unwrap();
    assert_eq!(shake(server.clone(), config()).await.unwrap(), None);
    // Who has a certificate of the one before renews with it, and proves itself by it.
    let shop = fixture.workload("shop").await;
    let shown = shake(server, shop.renewing().unwrap()).await.unwrap();
    assert_eq!(shown.unwrap().0, shop.identity());
    let bank = fixture.workload("bank").await;
    let outcome = shake(bank.server().unwrap(), shop.renewing().unwrap()).await.unwrap_err();
    assert!(outcome.contains("ERR_IDENTITY_SOMEBODY_ELSE"), "an app is no authority: {outcome}");
}

#[tokio::test(start_paused = true)]
async fn a_new_certificate_is_used_from_the_next_connection_on() {
    let fixture = Fixture::new("public").await;
    let shop = fixture.workload("shop").await;
    let bank = fixture.workload("bank").await;
    let server = bank.server().unwrap();
    let client = shop.calling("", "bank").unwrap();
    fixture.pass(HOUR * 20);
    fixture.authority.rotate().await.unwrap();
    shop.replace(fixture.authority.issue("", "shop").await.unwrap()).unwrap();

    // One knows of the new root, the other does not.
    let shown = shake(server.clone(), client.clone()).await.unwrap().unwrap();
    assert_eq!(shown.1, shop.expires());
    fixture.pass(HOUR * 5);
    let outcome = shake(server.clone(), client.clone()).await.unwrap_err();
    assert!(outcome.contains("ERR_IDENTITY_EXPIRED"), "{outcome}");
    bank.replace(fixture.authority.issue("", "bank").await.unwrap()).unwrap();
    shake(server, client).await.unwrap();
}
