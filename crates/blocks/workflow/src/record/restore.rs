//! The tags with which a [restore](crate::restored) marks instances.

use super::instance::Instance;

/// The tag. Its value is the time at which the instance's clock has stopped, in microseconds.
pub(crate) const STOPPED_AT: &str = "outrigger.restored";
/// The tag of a stopped instance that was running, so that its history has no suspension yet.
pub(crate) const WAS_RUNNING: &str = "outrigger.restored.running";
/// The tag of a workflow that was failed in the backup. It may have been retried since, and its later steps would run twice.
pub(crate) const FAILED_IN_BACKUP: &str = "outrigger.restored.failed";

impl Instance {
    /// Whether it waits for an operator after a restore.
    pub(crate) fn is_stopped(&self) -> bool {
        self.is_suspended && self.tags.contains_key(STOPPED_AT) && !self.has_ended()
    }

    /// Whether a restore has brought it back as failed.
    pub(crate) fn has_failed_in_backup(&self) -> bool {
        self.tags.contains_key(FAILED_IN_BACKUP)
    }

    /// Ends that, for an instance that goes on or is a copy.
    pub(crate) fn forget_backup(&mut self) {
        self.tags.remove(FAILED_IN_BACKUP);
    }
}
