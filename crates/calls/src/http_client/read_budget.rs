//! The memory that all streamed HTTP/1.1 bodies of the process share.
//!
//! A body has only a few reads in memory at a time, since the next is made when the last has been passed on. So the size of a read
//! bounds its memory. A few bodies get large reads, which are fast; the more there are, the smaller their reads.

use std::{
    io,
    pin::Pin,
    sync::atomic::{AtomicUsize, Ordering},
    task::{Context, Poll},
};
use tokio::io::{AsyncRead, AsyncReadExt, ReadBuf};

/// The sum of one read of each body, as far as the limits of a read allow.
const BUDGET_BYTES: usize = 2 << 20;
pub(super) const READ_BYTES_MIN: usize = 8 << 10;
const READ_BYTES_MAX: usize = 128 << 10;

static BODIES: AtomicUsize = AtomicUsize::new(0);

/// Counts a body as being streamed until it is dropped.
#[derive(Debug)]
pub(super) struct Share(());

impl Share {
    pub(super) fn take() -> Self {
        BODIES.fetch_add(1, Ordering::Relaxed);
        Self(())
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        BODIES.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The size of a read that the budget allows now.
pub(super) fn read_bytes_max() -> usize {
    let bodies = BODIES.load(Ordering::Relaxed).next_power_of_two();
    (BUDGET_BYTES / bodies).clamp(READ_BYTES_MIN, READ_BYTES_MAX)
}

/// Reads from `socket` as much as the process's budget for streamed bodies allows.
///
/// # Errors
/// Those of the socket.
pub fn poll_read_in_budget(
    socket: &mut (impl AsyncRead + Unpin),
    cx: &mut Context<'_>,
    buffer: &mut ReadBuf<'_>,
) -> Poll<io::Result<()>> {
    // One byte less, since hyper doubles a buffer that a read has filled.
    let bytes = read_bytes_max() - 1;
    Pin::new(&mut socket.take(bytes as u64)).poll_read(cx, buffer)
}
