//! [`Volume`]: what messages or changes take in memory.

/// A number of messages or changes, and their bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Volume {
    pub(crate) count: usize,
    pub(crate) bytes: usize,
}
