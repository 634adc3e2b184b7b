//! The part of the record that is about [retries](crate::repair).

/// The part of an instance's record that is about its repair.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Repair {
    /// How often it has been retried.
    #[prost(uint32, tag = "1")]
    pub retries: u32,
    /// When it was retried last.
    #[prost(uint64, tag = "2")]
    pub retried_us: u64,
    /// The retried steps whose results must stand where their failures stood. No turn runs until they are there.
    #[prost(int32, repeated, tag = "3")]
    pub gaps: Vec<i32>,
    /// How many raised events have been kept since it failed.
    #[prost(uint32, tag = "4")]
    pub kept_events: u32,
    /// Their size.
    #[prost(uint64, tag = "5")]
    pub kept_bytes: u64,
    /// How many more were dropped.
    #[prost(uint32, tag = "6")]
    pub dropped_events: u32,
    /// Since when it is paused by an error, or waits for an operator; 0 if it does not.
    #[prost(uint64, tag = "7")]
    pub paused_us: u64,
    /// The retried steps whose requests, to another app or to a child, are still to be sent. They wait for its place in a flow.
    #[prost(int32, repeated, tag = "8")]
    pub unsent: Vec<i32>,
}
