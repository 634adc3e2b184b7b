//! The scopes of log lines that are written outside the module which their scope names.
//!
//! A line's scope is the path of its module, unless it names another. Users filter by scopes, so these stay when code moves.

pub(crate) const DISPATCH: &str = "outrigger_events::dispatch";
pub(crate) const EXTERNAL_DEAD_LETTERS: &str = "outrigger_events::external::dead_letters";
pub(crate) const OUTBOX: &str = "outrigger_events::relay::outbox";
pub(crate) const SUBSCRIBE: &str = "outrigger_events::subscribe";
pub(crate) const RECONCILER: &str = "outrigger_events::api::deliver::reconciler";
