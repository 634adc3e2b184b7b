//! A store in its own process, which can be observed from outside and killed: `inside large FOLDER` opens the engine,
//! `inside share FOLDER` shares the folder with other processes.
//!
//! It reads one command per line and answers with a line of JSON. It exits when its standard input closes.

pub(crate) mod large;
mod share;

use anyhow::{Context, Result, bail};
use serde_json::Value;
use std::{
    io::{BufRead, BufReader, Write},
    path::Path,
    process::{Child, ChildStdin, ChildStdout, Command, Stdio},
    str::FromStr,
};

/// The entry point of the child process.
pub(crate) fn run(arguments: &[String]) -> Result<()> {
    match arguments {
        [kind, folder] if kind == "large" => large::serve(Path::new(folder)),
        [kind, folder] if kind == "share" => share::serve(Path::new(folder)),
        _ => bail!("usage: inside large|share FOLDER"),
    }
}

/// Answers each line of standard input until it closes.
fn answer_lines(mut answer: impl FnMut(&[&str]) -> Result<Value>) -> Result<()> {
    for line in std::io::stdin().lines() {
        let line = line?;
        let words: Vec<&str> = line.split(' ').collect();
        print_json(&answer(&words)?)?;
    }
    Ok(())
}

fn print_json(value: &Value) -> Result<()> {
    let mut out = std::io::stdout().lock();
    writeln!(out, "{value}")?;
    Ok(out.flush()?)
}

fn number<T: FromStr>(words: &[&str], at: usize) -> Result<T> {
    words.get(at).and_then(|word| word.parse().ok()).context("a number is missing")
}

/// The parent's handle to the child process.
pub(crate) struct Inside {
    child: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
    /// The child's first line of output.
    pub(crate) first: Value,
}

impl Inside {
    /// Starts the child, and waits until it has opened and accessed its store.
    pub(crate) fn start(kind: &str, folder: &Path) -> Result<Self> {
        let mut child = Command::new(std::env::current_exe()?)
            .args(["inside", kind])
            .arg(folder)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let input = child.stdin.take();
        let output = child.stdout.take();
        let mut inside = Self {
            child,
            input: input.context("no input")?,
            output: BufReader::new(output.context("no output")?),
            first: Value::Null,
        };
        inside.first = inside.receive()?;
        Ok(inside)
    }

    pub(crate) fn ask(&mut self, line: &str) -> Result<Value> {
        self.send(line)?;
        self.receive().with_context(|| format!("asked to {line}"))
    }

    /// Sends a command without waiting for its response.
    pub(crate) fn send(&mut self, line: &str) -> Result<()> {
        Ok(writeln!(self.input, "{line}")?)
    }

    pub(crate) fn receive(&mut self) -> Result<Value> {
        let mut line = String::new();
        if self.output.read_line(&mut line)? == 0 {
            bail!("it ended: {:?}", self.child.wait()?);
        }
        serde_json::from_str(&line).with_context(|| format!("it said {line}"))
    }

    pub(crate) fn id(&self) -> u32 {
        self.child.id()
    }

    /// `kill -9`, and waits until it is gone.
    pub(crate) fn kill(mut self) -> Result<()> {
        self.child.kill()?;
        self.child.wait()?;
        Ok(())
    }
}

impl Drop for Inside {
    fn drop(&mut self) {
        // Errors mean that the child has exited already.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// The number `name` in a response.
pub(crate) fn figure(answer: &Value, name: &str) -> Result<f64> {
    answer[name].as_f64().with_context(|| format!("no {name} in {answer}"))
}
