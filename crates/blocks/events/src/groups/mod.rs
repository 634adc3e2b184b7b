//! A consumer group as others than its dispatcher see it: whose it is, how it is changed from outside, and when it ends.

pub(crate) mod claim;
pub(crate) mod component;
pub(crate) mod forget;
pub(crate) mod notice;
pub(crate) mod parked;
pub(crate) mod temporary;
