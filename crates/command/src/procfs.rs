//! The former home of the functions on processes.

pub use outrigger_platform::{Holder, ProcessSummary, holder, name, started, summary};
