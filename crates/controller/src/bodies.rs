//! Reads the bodies of reviews within a budget of memory.
//!
//! Any pod can reach the webhooks. Bytes count when they arrive, and each address has a share, so that one client that is slow
//! or sends a lot cannot keep the API server's reviews out.

use http::StatusCode;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use parking_lot::Mutex;
use std::{collections::BTreeMap, net::IpAddr};

/// A review has the old and the new object, and the API server accepts 3 MiB for each.
const PEER_BYTES_MAX: usize = 8 << 20;
const BYTES_MAX: usize = 4 * PEER_BYTES_MAX;

/// The bytes that each address has in memory.
#[derive(Default)]
pub(crate) struct Budget(Mutex<BTreeMap<IpAddr, usize>>);

/// A body, which counts until it is dropped.
pub(crate) struct CountedBody<'a> {
    budget: &'a Budget,
    peer: IpAddr,
    bytes: Vec<u8>,
}

impl Budget {
    pub(crate) async fn read(
        &self,
        peer: IpAddr,
        mut body: Incoming,
    ) -> Result<CountedBody<'_>, StatusCode> {
        let mut counted = CountedBody { budget: self, peer, bytes: Vec::new() };
        while let Some(frame) = body.frame().await {
            if let Some(data) = frame.map_err(|_| StatusCode::BAD_REQUEST)?.data_ref() {
                counted.append(data)?;
            }
        }
        Ok(counted)
    }
}

impl CountedBody<'_> {
    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    fn append(&mut self, data: &[u8]) -> Result<(), StatusCode> {
        let mut peers = self.budget.0.lock();
        let total: usize = peers.values().sum();
        let of_peer = peers.entry(self.peer).or_default();
        if *of_peer + data.len() > PEER_BYTES_MAX || total + data.len() > BYTES_MAX {
            return Err(StatusCode::PAYLOAD_TOO_LARGE);
        }
        *of_peer += data.len();
        self.bytes.extend_from_slice(data);
        Ok(())
    }
}

impl Drop for CountedBody<'_> {
    fn drop(&mut self) {
        let mut peers = self.budget.0.lock();
        peers.entry(self.peer).and_modify(|of_peer| *of_peer -= self.bytes.len());
        peers.retain(|_, bytes| *bytes > 0);
    }
}

#[cfg(test)]
mod tests {
    use super::{Budget, CountedBody, PEER_BYTES_MAX};

    #[test]
    fn a_client_uses_up_only_its_own_share() {
        let budget = Budget::default();
        let body = |host: u8| CountedBody {
            budget: &budget,
            peer: [10, 0, 0, host].into(),
            bytes: Vec::new(),
        };
        let mut large = body(1);
        large.append(&vec![0; PEER_BYTES_MAX]).unwrap();
        assert!(body(1).append(b"x").is_err());
        assert!(body(2).append(b"x").is_ok());
        drop(large);
        assert!(body(1).append(b"x").is_ok());
    }
}
