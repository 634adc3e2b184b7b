//! A child process whose output is kept for the report.

use super::cannot_run;
use outrigger_command::{
    failure::Failure,
    supervise::{Command, LogForwarder, Prefix, Process},
};
use outrigger_kernel::World;
use std::{collections::BTreeMap, fs::File, os::unix::fs::FileExt, sync::Arc};

/// How much of the end of the output is read.
const OUTPUT_BYTES_MAX: u64 = 1 << 20;

pub(super) fn no_file(error: std::io::Error) -> Failure {
    cannot_run("a temporary file cannot be created").why(error)
}

/// Dropping it kills its process group.
pub(super) struct Child {
    pub(super) process: Process,
    output: File,
}

impl Child {
    pub(super) fn start(
        line: Vec<String>,
        env: BTreeMap<String, String>,
        withheld: &[String],
        world: Arc<dyn World>,
    ) -> Result<Self, Failure> {
        let output = tempfile::tempfile().map_err(no_file)?;
        let log = LogForwarder::new(
            "simulate",
            Prefix::Banner,
            false,
            Some(output.try_clone().map_err(no_file)?),
        );
        let process =
            Process::start(&Command { line, folder: ".".into(), env }, withheld, log, world)?;
        Ok(Self { process, output })
    }

    /// What it has printed so far, on both streams.
    pub(super) fn output(&self) -> String {
        let length = self.output.metadata().map_or(0, |metadata| metadata.len());
        let start = length.saturating_sub(OUTPUT_BYTES_MAX);
        let mut bytes = vec![0; (length - start) as usize];
        let count = self.output.read_at(&mut bytes, start).unwrap_or_default();
        String::from_utf8_lossy(&bytes[..count]).into_owned()
    }
}

/// The end of `output`, which usually has the error.
pub(super) fn last_lines(output: &str) -> String {
    const LINES: usize = 15;
    const WIDTH: usize = 400;
    let lines = Vec::from_iter(output.trim_end().lines());
    let last =
        lines[lines.len().saturating_sub(LINES)..].iter().map(|line| format!("{line:.WIDTH$}"));
    Vec::from_iter(last).join("\n")
}
