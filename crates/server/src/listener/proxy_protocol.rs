//! The PROXY protocol, versions 1 and 2: a load balancer begins a connection with the address of its client.

use proxy_header::{Error, ParseConfig, ProxiedAddress, ProxyHeader};
use std::io;
use tokio::{io::AsyncReadExt, net::TcpStream};

const HEADER_BYTES_MAX: usize = 4 << 10;

/// Reads the header, and nothing after it. `None` for a connection of the balancer's own, such as a health check.
pub(super) async fn read_addresses(socket: &mut TcpStream) -> io::Result<Option<ProxiedAddress>> {
    let mut bytes = vec![0; HEADER_BYTES_MAX];
    let mut taken = 0;
    loop {
        let seen = taken + socket.peek(&mut bytes[taken..]).await?;
        if seen == taken {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }

        match ProxyHeader::parse(&bytes[..seen], ParseConfig::default()) {
            Ok((header, length)) => {
                let addresses = header.proxied_address().cloned();
                socket.read_exact(&mut bytes[taken..length.max(taken)]).await?;
                return Ok(addresses);
            }
            Err(Error::BufferTooShort) => {
                taken += socket.read_exact(&mut bytes[taken..seen]).await?
            }
            Err(error) => return Err(io::Error::new(io::ErrorKind::InvalidData, error)),
        }
    }
}
