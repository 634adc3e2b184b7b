//! Tests of membership, and of the failure detectors on a long trace.

mod membership;
mod traces;
