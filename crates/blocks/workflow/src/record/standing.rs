//! The part of the record that says where an instance stands in [flow control](crate::flow).

/// What orders the work of an instance in the queues for the workers. All instances without a flow share the default lane.
#[derive(Clone, Copy, PartialEq, Eq, Hash, prost::Message)]
pub(crate) struct Lane {
    /// The hash of its key, which may be inherited.
    #[prost(fixed64, tag = "1")]
    pub(crate) key: u64,
    /// The higher goes first.
    #[prost(sint32, tag = "2")]
    pub(crate) priority: i32,
}

/// Where an instance stands in flow control.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Standing {
    #[prost(message, required, tag = "1")]
    pub(crate) lane: Lane,
    /// The ids of the groups of its ancestors.
    #[prost(fixed64, repeated, tag = "2")]
    pub(crate) ancestors: Vec<u64>,
    /// The start of its own key. `None` if it has only inherited a lane.
    #[prost(string, optional, tag = "3")]
    pub(crate) key: Option<String>,
    #[prost(fixed64, tag = "4")]
    pub(crate) key_hash: u64,
    #[prost(enumeration = "Stage", tag = "5")]
    pub(crate) stage: i32,
    /// When it has reached the stage, in microseconds since 1970.
    #[prost(uint64, tag = "6")]
    pub(crate) since_us: u64,
    /// The name of its group, if that is not the name of its workflow.
    #[prost(string, optional, tag = "15")]
    pub(crate) first_name: Option<String>,
}

/// How far an instance has come in its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, prost::Enumeration)]
#[repr(i32)]
pub enum Stage {
    /// It is in no group: its start is not due, or it has ended. If it is revived, it enters again.
    Outside = 0,
    /// It waits for the gate.
    Queued = 1,
    /// The gate has given it a place.
    Admitted = 2,
    /// It has taken a place while there was no limit. A new limit applies to it until its first turn.
    Free = 3,
    /// It runs in the place of an ancestor, which would otherwise wait for it forever.
    Nested = 4,
    /// Its app has several stores, and so no limits. It has only its lane, and no row in the main store.
    Ungrouped = 5,
}

impl Standing {
    pub(crate) fn reach(&mut self, stage: Stage, now_us: u64) {
        self.set_stage(stage);
        self.since_us = now_us;
    }
}
