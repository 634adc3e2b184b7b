//! Encryption and decryption over HTTP and gRPC, with keys that the app names and never sees.
//!
//! Over gRPC a document of any size is streamed in chunks. Over HTTP it is read whole, within the body limit: HTTP/1.1
//! clients do not read the response before they have sent everything, and only buffering lets a damaged document get an
//! error response.

pub(crate) mod codes;
pub(crate) mod factory;
mod grpc;
pub mod http;
mod operation;

pub use operation::CryptoComponent;

use outrigger_server::{grpc::Rpc, http::route::Route};

pub(crate) static ROUTES: &[&[Route]] = &[http::ROUTES];
pub(crate) static RPCS: &[&[Rpc]] = &[grpc::RPCS];
