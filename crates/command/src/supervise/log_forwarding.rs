//! Log forwarding: what an app prints goes line by line to the terminal, with its name before it, and to a file where wanted.

use crate::log_stream::LogStream;
use outrigger_kernel::World;
use parking_lot::Mutex;
use std::{
    fs::File,
    io::Write,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};
use tokio::{
    io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, BufReader},
    sync::Notify,
};

/// Longer lines are split, so that an app that never ends its line cannot exhaust memory.
const LINE_BYTES_MAX: u64 = 64 * 1024;

/// The prefix of a line on the terminal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Prefix {
    /// `orders    | line`, the name padded to a width.
    Column {
        /// Width of the longest name.
        width: usize,
        /// Colour code, where colours are wanted.
        colour: Option<u8>,
    },
    /// `== APP == line`, always on standard output, where tools that drive Dapr's CLI expect it.
    Banner,
    /// `== APP - orders == line`: the same with several apps.
    NamedBanner,
}

/// Forwards the output of one app.
#[derive(Debug)]
pub struct LogForwarder {
    name: String,
    prefix: Prefix,
    console: bool,
    file: Option<Mutex<File>>,
    open: AtomicUsize,
    closed: Notify,
}

#[derive(Clone, Copy)]
enum Stream {
    Out,
    Err,
}

impl LogForwarder {
    /// Forwards the output of the app `name` to the terminal if `console` is set, and without a prefix to `file`.
    pub fn new(name: &str, prefix: Prefix, console: bool, file: Option<File>) -> Arc<Self> {
        Arc::new(Self {
            name: name.to_owned(),
            prefix,
            console,
            file: file.map(Mutex::new),
            open: AtomicUsize::new(0),
            closed: Notify::new(),
        })
    }

    /// The app's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Reads both streams to their ends in the background.
    pub(super) fn forward(
        self: &Arc<Self>,
        world: &dyn World,
        out: Option<impl AsyncRead + Send + Unpin + 'static>,
        err: Option<impl AsyncRead + Send + Unpin + 'static>,
    ) {
        if let Some(out) = out {
            self.forward_one(world, out, Stream::Out);
        }
        if let Some(err) = err {
            self.forward_one(world, err, Stream::Err);
        }
    }

    fn forward_one(
        self: &Arc<Self>,
        world: &dyn World,
        from: impl AsyncRead + Send + Unpin + 'static,
        stream: Stream,
    ) {
        let sink = Arc::clone(self);
        sink.open.fetch_add(1, Ordering::AcqRel);
        let task = async move {
            let mut from = BufReader::new(from);
            let mut line = Vec::new();
            loop {
                line.clear();
                match (&mut from).take(LINE_BYTES_MAX).read_until(b'\n', &mut line).await {
                    Ok(0) | Err(_) => break,
                    Ok(_) => sink.write(&line, stream),
                }
            }
            sink.open.fetch_sub(1, Ordering::AcqRel);
            sink.closed.notify_waiters();
        };
        drop(world.spawn("app output", Box::pin(task)));
    }

    /// Waits until both streams have ended, at most `longest`: a grandchild may hold them open for ever.
    pub(super) async fn drained(&self, world: &dyn World, longest: Duration) {
        let mut timer = world.sleep(longest);
        loop {
            let closed = self.closed.notified();
            if self.open.load(Ordering::Acquire) == 0 {
                return;
            }
            tokio::select! {
                () = closed => {}
                () = &mut timer => return,
            }
        }
    }

    fn write(&self, line: &[u8], stream: Stream) {
        let text = String::from_utf8_lossy(line);
        let text = text.trim_end_matches(['\n', '\r']);
        // A closed terminal or a full disk must not stop the app: its lines are then lost, as they would be in a pipe.
        if self.console {
            let shown = self.shown(text);
            drop(match (stream, &self.prefix) {
                (Stream::Err, Prefix::Column { .. }) => {
                    LogStream::Stderr.write_all(shown.as_bytes())
                }
                _ => LogStream::Stdout.write_all(shown.as_bytes()),
            });
        }

        if let Some(file) = &self.file {
            let mut file = file.lock();
            drop(writeln!(file, "{text}"));
        }
    }

    fn shown(&self, text: &str) -> String {
        match &self.prefix {
            Prefix::Banner => format!("== APP == {text}\n"),
            Prefix::NamedBanner => format!("== APP - {} == {text}\n", self.name),
            Prefix::Column { width, colour: None } => format!("  {:<width$} | {text}\n", self.name),
            Prefix::Column { width, colour: Some(colour) } => {
                format!("  \u{1b}[{colour}m{:<width$} |\u{1b}[0m {text}\n", self.name)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{LINE_BYTES_MAX, LogForwarder, Prefix};
    use outrigger_kernel::TokioWorld;
    use std::{fs::File, time::Duration};

    async fn written(input: Vec<u8>) -> String {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("app.log");
        let file = File::create(&path).unwrap();
        let log = LogForwarder::new("app", Prefix::Banner, false, Some(file));
        let world = TokioWorld::new();
        log.forward(&*world, Some(std::io::Cursor::new(input)), None::<std::io::Cursor<Vec<u8>>>);
        log.drained(&*world, Duration::from_secs(10)).await;
        std::fs::read_to_string(path).unwrap()
    }

    #[tokio::test]
    async fn every_line_arrives_even_the_last_without_an_end() {
        assert_eq!(written(b"one\r\ntwo\nthree".to_vec()).await, "one\ntwo\nthree\n");
    }

    #[tokio::test]
    async fn invalid_utf8_and_overlong_lines_are_forwarded() {
        let long = usize::try_from(LINE_BYTES_MAX).unwrap() * 2 + 10;
        let mut input = vec![b'x'; long];
        input.extend_from_slice(b"\n\xff\n");
        let out = written(input).await;
        assert_eq!(out.lines().count(), 4, "two full pieces, the rest, and one line of nonsense");
        assert!(out.ends_with("\u{fffd}\n"));
    }

    #[test]
    fn prefixes() {
        let shown = |prefix| LogForwarder::new("app", prefix, false, None).shown("hi");
        assert_eq!(shown(Prefix::Banner), "== APP == hi\n");
        assert_eq!(shown(Prefix::NamedBanner), "== APP - app == hi\n");
        assert_eq!(shown(Prefix::Column { width: 6, colour: None }), "  app    | hi\n");
    }
}
