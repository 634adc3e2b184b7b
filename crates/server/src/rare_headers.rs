//! [`RareHeaders`]: cheap look-ups of headers that most requests do not have.

pub use outrigger_calls::RareHeaders;
