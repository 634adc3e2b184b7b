//! Standard output and error for logs. A reader that stalls loses lines, since a blocked write would stop the whole runtime.

use nix::{
    errno::Errno,
    poll::{PollFd, PollFlags, poll},
};
use parking_lot::Mutex;
use std::{
    io::{self, Write},
    os::fd::{AsFd, BorrowedFd},
};

/// How long a line waits for a reader that has not stalled before, in milliseconds.
const WRITE_TIMEOUT_MS: u16 = 2_000;
/// What a pipe takes without blocking, once it has any room.
const PIECE_BYTES: usize = 4_096;

/// A stream that takes a whole line with each write, and never fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogStream {
    /// Standard output.
    Stdout,
    /// Standard error.
    Stderr,
}

/// For each stream: how many lines were lost since the last one that was written.
static LOST: [Mutex<u64>; 2] = [const { Mutex::new(0) }; 2];

impl Write for LogStream {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let lost = &mut *LOST[*self as usize].lock();
        match self {
            Self::Stdout => write_line(io::stdout().as_fd(), line, lost),
            Self::Stderr => write_line(io::stderr().as_fd(), line, lost),
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn write_line(to: BorrowedFd<'_>, line: &[u8], lost: &mut u64) {
    let notice = || format!("\n{lost} lines of this log were lost, because nothing read them\n");
    let is_read = *lost == 0 || write_all(to, notice().as_bytes(), 0);
    *lost = if is_read { u64::from(!write_all(to, line, WRITE_TIMEOUT_MS)) } else { *lost + 1 };
}

/// Returns whether all `bytes` were written. Each piece waits for room for up to `timeout_ms`.
fn write_all(to: BorrowedFd<'_>, mut bytes: &[u8], timeout_ms: u16) -> bool {
    while !bytes.is_empty() {
        let written = match poll(&mut [PollFd::new(to, PollFlags::POLLOUT)], timeout_ms) {
            Ok(0) => return false,
            Ok(_) => nix::unistd::write(to, &bytes[..bytes.len().min(PIECE_BYTES)]),
            Err(error) => Err(error),
        };
        match written {
            Ok(count @ 1..) => bytes = &bytes[count..],
            Err(Errno::EINTR | Errno::EAGAIN) => {}
            _ => return false,
        }
    }
    true
}

#[cfg(test)]
#[test]
fn a_reader_that_stalls_loses_lines_and_is_told() {
    use std::io::Read;
    let (mut reader, writer) = io::pipe().unwrap();
    let mut lost = 0;
    while lost < 3 {
        write_line(writer.as_fd(), &[b'x'; PIECE_BYTES], &mut lost);
    }
    assert!(reader.read(&mut vec![0; 1 << 20]).unwrap() > 0);
    write_line(writer.as_fd(), b"again\n", &mut lost);
    drop(writer);
    let text = io::read_to_string(reader).unwrap();
    assert!(text.contains("3 lines of this log were lost") && text.ends_with("again\n"), "{text}");
}
