//! Test harness: starts the binary, sends it requests, and waits for its output.

use std::{
    fs,
    io::{BufRead, BufReader, Read, Write},
    net::{TcpListener, TcpStream},
    path::{Path, PathBuf},
    process::{Child, Command, Output, Stdio},
    sync::mpsc::{Receiver, RecvTimeoutError, channel},
    time::Duration,
};

/// How long anything may take before the test fails. Generous: the machine may be busy.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// Folders for one test: data, resources, the list of running runtimes.
pub(crate) struct Sandbox(tempfile::TempDir);

impl Sandbox {
    pub(crate) fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    pub(crate) fn path(&self) -> &Path {
        self.0.path()
    }

    pub(crate) fn file(&self, name: &str, text: &str) -> PathBuf {
        let path = self.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, text).unwrap();
        path
    }

    /// A command for the binary with `arguments`, in this sandbox and isolated from the machine's settings.
    pub(crate) fn command(&self, arguments: &[&str]) -> Command {
        self.command_of(env!("CARGO_BIN_EXE_outrigger").as_ref(), arguments)
    }

    /// The same for the binary at `program`.
    pub(crate) fn command_of(&self, program: &Path, arguments: &[&str]) -> Command {
        let mut command = Command::new(program);
        command
            .args(arguments)
            .current_dir(self.path())
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap_or_default())
            .env("HOME", self.path())
            .env("OUTRIGGER_RUN_DIR", self.path().join("running"))
            .stdin(Stdio::null());
        command
    }

    /// Runs the binary to completion.
    pub(crate) fn output(&self, arguments: &[&str]) -> Output {
        self.command(arguments).output().unwrap()
    }

    /// Starts in the background.
    pub(crate) fn start(&self, arguments: &[&str]) -> Running {
        Running::new(self.command(arguments))
    }

    /// A sidecar on free ports, ready.
    pub(crate) fn sidecar(&self, more: &[&str]) -> (Running, u16) {
        let http = free_port().to_string();
        let mut arguments = vec!["sidecar", "--dapr-http-port", &http];
        if !more.contains(&"--app-id") {
            arguments.extend(["--app-id", "app"]);
        }
        if !more.contains(&"--metrics-port") {
            arguments.extend(["--metrics-port", "0"]);
        }
        arguments.extend(["--dapr-grpc-port", "0"]);
        arguments.extend(more);

        let mut running = self.start(&arguments);
        running.until("dapr initialized. Status: Running.");
        (running, http.parse().unwrap())
    }
}

/// Starts `command` in the background.
pub(crate) fn start(command: Command) -> Running {
    Running::new(command)
}

/// A free port that no other test gets.
pub(crate) fn free_port() -> u16 {
    // A console whose port is in use takes the next one, so that one goes to no other test.
    crate::ports::free_row(2)
}

/// A running binary; killed when dropped.
pub(crate) struct Running {
    child: Child,
    lines: Receiver<String>,
    seen: Vec<String>,
    open: Vec<String>,
}

impl Running {
    fn new(mut command: Command) -> Self {
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let (send, lines) = channel();
        let out: Box<dyn Read + Send> = Box::new(child.stdout.take().unwrap());
        let err: Box<dyn Read + Send> = Box::new(child.stderr.take().unwrap());
        for stream in [out, err] {
            let send = send.clone();
            spawn(move || {
                for line in BufReader::new(stream).lines().map_while(Result::ok) {
                    if send.send(line).is_err() {
                        return;
                    }
                }
            });
        }
        Self { child, lines, seen: Vec::new(), open: Vec::new() }
    }

    pub(crate) fn pid(&self) -> i32 {
        i32::try_from(self.child.id()).unwrap()
    }

    /// Reads until a line contains `text`, and returns that line. Each line matches only once, but lines may be
    /// requested out of order, since two pipes have no common order.
    pub(crate) fn until(&mut self, text: &str) -> String {
        loop {
            if let Some(at) = self.open.iter().position(|line| line.contains(text)) {
                return self.open.remove(at);
            }
            match self.lines.recv_timeout(TIMEOUT) {
                Ok(line) => {
                    self.seen.push(line.clone());
                    self.open.push(line);
                }
                Err(RecvTimeoutError::Timeout) => {
                    panic!("no {text:?} in time, but:\n{}", self.output())
                }
                Err(RecvTimeoutError::Disconnected) => {
                    panic!("ended without {text:?}:\n{}", self.output())
                }
            }
        }
    }

    /// Everything read so far.
    pub(crate) fn output(&mut self) -> String {
        self.seen.extend(self.lines.try_iter());
        self.seen.join("\n")
    }

    pub(crate) fn signal(&self, signal: nix::sys::signal::Signal) {
        nix::sys::signal::kill(nix::unistd::Pid::from_raw(self.pid()), signal).unwrap();
    }

    /// Waits for the exit; returns the exit code (or 128 + signal) and all output.
    pub(crate) fn end(mut self) -> (i32, String) {
        use std::os::unix::process::ExitStatusExt;
        // The streams end when the process has; a process that does not end fails the test in `recv_timeout`.
        loop {
            match self.lines.recv_timeout(TIMEOUT) {
                Ok(line) => self.seen.push(line),
                Err(RecvTimeoutError::Disconnected) => break,
                Err(RecvTimeoutError::Timeout) => panic!("does not end:\n{}", self.output()),
            }
        }
        let status = self.child.wait().unwrap();
        let code = status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or_default());
        (code, self.output())
    }

    /// Sends SIGTERM and waits for the exit.
    pub(crate) fn stop(self) -> (i32, String) {
        self.signal(nix::sys::signal::Signal::SIGTERM);
        self.end()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// An HTTP response.
#[derive(Debug)]
pub(crate) struct HttpResponse {
    pub(crate) status: u16,
    pub(crate) body: String,
}

/// One HTTP request; `None` when nothing answers.
pub(crate) fn try_http(port: u16, method: &str, path: &str, body: &str) -> Option<HttpResponse> {
    try_http_with(port, (method, path), "host: 127.0.0.1\r\n", body)
}

/// The same with these lines of headers, which include `host`.
pub(crate) fn try_http_with(
    port: u16,
    (method, path): (&str, &str),
    headers: &str,
    body: &str,
) -> Option<HttpResponse> {
    let mut socket = TcpStream::connect(("127.0.0.1", port)).ok()?;
    socket.set_read_timeout(Some(TIMEOUT)).ok()?;
    let request = format!(
        "{method} {path} HTTP/1.1\r\n{headers}connection: close\r\ncontent-type: application/json\r\n\
         content-length: {}\r\n\r\n{body}",
        body.len()
    );
    socket.write_all(request.as_bytes()).ok()?;

    let mut response = String::new();
    socket.read_to_string(&mut response).ok()?;
    let (head, body) = response.split_once("\r\n\r\n")?;
    let status = head.split_whitespace().nth(1)?.parse().ok()?;
    let body = if head.to_ascii_lowercase().contains("transfer-encoding: chunked") {
        unchunk(body)
    } else {
        body.to_owned()
    };
    Some(HttpResponse { status, body })
}

fn unchunk(mut body: &str) -> String {
    let mut out = String::new();
    while let Some((size, rest)) = body.split_once("\r\n") {
        let Ok(size) = usize::from_str_radix(size.trim(), 16) else { break };
        if size == 0 || rest.len() < size {
            break;
        }
        out.push_str(&rest[..size]);
        body = rest[size..].trim_start_matches("\r\n");
    }
    out
}

/// One HTTP request that must be answered.
pub(crate) fn http(port: u16, method: &str, path: &str, body: &str) -> HttpResponse {
    try_http(port, method, path, body)
        .unwrap_or_else(|| panic!("{method} {path} at {port} was not answered"))
}

pub(crate) fn set(port: u16, key: &str, value: &str) -> u16 {
    http(port, "POST", "/v1.0/state/statestore", &format!(r#"[{{"key":"{key}","value":{value}}}]"#))
        .status
}

pub(crate) fn get(port: u16, key: &str) -> String {
    http(port, "GET", &format!("/v1.0/state/statestore/{key}"), "").body
}

/// Polls until `done` returns true; panics after about a minute.
pub(crate) fn eventually(what: &str, mut done: impl FnMut() -> bool) {
    for _ in 0..3000 {
        if done() {
            return;
        }
        pause(Duration::from_millis(20));
    }
    panic!("never: {what}");
}

pub(crate) fn pause(time: Duration) {
    std::thread::sleep(time);
}

#[expect(clippy::disallowed_methods, reason = "a test reads two pipes at once and has no world")]
pub(crate) fn spawn(work: impl FnOnce() + Send + 'static) {
    drop(std::thread::spawn(work));
}

/// Standard error of a finished command.
pub(crate) fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Standard output of a finished command.
pub(crate) fn stdout(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// An HTTP app that answers every request with an empty list; returns its port.
pub(crate) fn plain_app() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    spawn(move || {
        for mut socket in listener.incoming().flatten() {
            BufReader::new(&socket).lines().map_while(Result::ok).find(String::is_empty);
            drop(
                socket.write_all(
                    b"HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 2\r\n\r\n[]",
                ),
            );
        }
    });
    port.to_string()
}
