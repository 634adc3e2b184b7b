//! Reads the host name from a TLS `ClientHello`, which may be spread over several records and packets.

use rustls::server::Acceptor;
use std::io;
use tokio::io::{AsyncRead, AsyncReadExt};

/// A hello with post-quantum keys has about 2 KiB.
const HELLO_BYTES_MAX: usize = 16 << 10;
const READ_BYTES: usize = 2 << 10;

/// The beginning of a TLS connection.
#[derive(Debug, Default)]
pub(super) struct Hello {
    /// In lowercase letters; empty if the client has named no host.
    pub(super) name: String,
    /// All that was read, which the backend must get.
    pub(super) bytes: Vec<u8>,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum HelloError {
    #[error("the client has closed the connection before the end of its ClientHello")]
    Closed,
    #[error("the ClientHello has more than {HELLO_BYTES_MAX} bytes")]
    TooLarge,
    #[error(transparent)]
    Invalid(#[from] rustls::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// The caller limits the time.
pub(super) async fn read(client: impl AsyncRead + Unpin) -> Result<Hello, HelloError> {
    let mut client = client.take(HELLO_BYTES_MAX as u64);
    let mut parser = Acceptor::default();
    let mut bytes = Vec::new();
    loop {
        let parsed = bytes.len();
        bytes.reserve(READ_BYTES);
        if client.read_buf(&mut bytes).await? == 0 {
            let is_full = bytes.len() == HELLO_BYTES_MAX;
            return Err(if is_full { HelloError::TooLarge } else { HelloError::Closed });
        }

        let mut new = &bytes[parsed..];
        while !new.is_empty() {
            parser.read_tls(&mut new)?;
            if let Some(accepted) = parser.accept().map_err(|(error, _)| error)? {
                let hello = accepted.client_hello();
                let name = hello.server_name().unwrap_or_default().trim_end_matches('.').to_owned();
                return Ok(Hello { name, bytes });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{HelloError, read};
    use rustls::{ClientConfig, ClientConnection, RootCertStore, crypto::aws_lc_rs};
    use std::sync::Arc;
    use tokio::io::{AsyncWriteExt, duplex};

    fn hello(name: &'static str, record_bytes: Option<usize>, protocols: usize) -> Vec<u8> {
        let mut config =
            ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
                .with_safe_default_protocol_versions()
                .unwrap()
                .with_root_certificates(RootCertStore::empty())
                .with_no_client_auth();
        config.max_fragment_size = record_bytes;
        config.alpn_protocols = vec![vec![b'p'; 200]; protocols];

        let mut client = ClientConnection::new(Arc::new(config), name.try_into().unwrap()).unwrap();
        let mut bytes = Vec::new();
        while client.wants_write() {
            client.write_tls(&mut bytes).unwrap();
        }
        bytes
    }

    #[tokio::test]
    async fn the_name_is_found_however_the_hello_is_split() {
        for record_bytes in [None, Some(64)] {
            for packet_bytes in [1, 700, 1 << 16] {
                let sent = hello("DB.example.com", record_bytes, 30);
                let (mut client, gateway) = duplex(packet_bytes);
                let (written, found) = tokio::join!(client.write_all(&sent), read(gateway));
                written.unwrap();
                let found = found.unwrap();
                assert_eq!(found.name, "db.example.com");
                assert_eq!(found.bytes, sent);
            }
        }
        assert_eq!(read(&hello("192.0.2.1", None, 0)[..]).await.unwrap().name, "");
    }

    #[tokio::test]
    async fn other_bytes_are_refused() {
        let large = hello("db.example.com", None, 100);
        assert!(matches!(read(&large[..]).await, Err(HelloError::TooLarge)));
        assert!(matches!(read(&large[..100]).await, Err(HelloError::Closed)));
        assert!(matches!(read(&b"GET / HTTP/1.1\r\n\r\n"[..]).await, Err(HelloError::Invalid(_))));
    }
}
