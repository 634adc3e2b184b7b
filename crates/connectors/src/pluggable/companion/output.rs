//! Passes the companion's output on to the runtime's log.

use super::PROGRAM;
use serde::Deserialize;
use tokio::{
    io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, BufReader},
    sync::oneshot,
};

/// A longer line is logged in parts.
const LINE_BYTES_MAX: u64 = 16 * 1024;
/// The line by which the program says that it listens.
const READY: &str = "ready";

#[derive(Deserialize)]
struct Record {
    level: String,
    msg: String,
    /// The name of the component.
    #[serde(default)]
    scope: String,
}

/// Logs the lines of `pipe` until it ends, and tells `ready` when the program listens.
pub(super) async fn forward(
    pipe: Option<impl AsyncRead + Unpin>,
    mut ready: Option<oneshot::Sender<()>>,
) {
    let Some(mut pipe) = pipe.map(BufReader::new) else { return };
    let mut bytes = Vec::new();
    while let Ok(1..) = (&mut pipe).take(LINE_BYTES_MAX).read_until(b'\n', &mut bytes).await {
        let line = String::from_utf8_lossy(bytes.trim_ascii_end());
        if let Some(ready) = ready.take_if(|_| line == READY) {
            ready.send(()).unwrap_or_default();
        } else if !line.is_empty() {
            log(&line);
        }
        bytes.clear();
    }
}

fn log(line: &str) {
    let Ok(Record { level, msg, scope: component }) = serde_json::from_str(line) else {
        // Such as the stack trace of a crash.
        tracing::warn!("{PROGRAM}: {line}");
        return;
    };
    match level.as_str() {
        "debug" => tracing::debug!(component, "{PROGRAM}: {msg}"),
        "info" => tracing::info!(component, "{PROGRAM}: {msg}"),
        "warning" => tracing::warn!(component, "{PROGRAM}: {msg}"),
        _ => tracing::error!(component, "{PROGRAM}: {msg}"),
    }
}
