//! The list of problems, to which every block contributes. `doctor`, the console and the gauge `outrigger_problems` show it.
//!
//! A problem is worked out when the list is asked for, from the store and from the memory of each runtime. Nothing is stored, so
//! it disappears with its cause.

mod finding;
pub mod http;
mod operation;
mod own;

pub(crate) use self::http::ROUTES;
pub use crate::{
    problem::{HANGS_AFTER, ListedProblem, ProblemList, Severity},
    roles::diagnostics::Apps,
};
pub use finding::{command_line, most_urgent, running_apps, stored_apps};
pub(crate) use operation::{GAUGE, gauges};
pub(crate) use own::own_problems;
pub use own::{NO_PORT, Reported, report};
