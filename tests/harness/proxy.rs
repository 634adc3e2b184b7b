//! A TCP proxy that makes a server distant, or slow.

use anyhow::Result;
use std::{
    io::{Read, Write},
    net::{Shutdown, TcpListener, TcpStream},
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

/// Listens on a port of the loopback address until the process ends, and returns that. What passes is `delay` late in each direction,
/// and each byte towards `target` takes `per_byte`.
///
/// # Errors
/// When it cannot listen.
#[expect(clippy::disallowed_methods, reason = "it stands for a real network")]
pub fn start(target: &str, delay: Duration, per_byte: Duration) -> Result<u16> {
    let port = crate::ports::free();
    let target = target.to_owned();
    let listener = TcpListener::bind(("127.0.0.1", port))?;
    let carry = move |mut from: TcpStream, mut to: TcpStream, per_byte: Duration| {
        let (sender, queue) = mpsc::sync_channel::<(Instant, Vec<u8>)>(4_096);
        let mut buffer = vec![0; if per_byte.is_zero() { 64 << 10 } else { 256 }];
        thread::spawn(move || {
            let mut free = Instant::now();
            while let Ok(count @ 1..) = from.read(&mut buffer) {
                free = free.max(Instant::now()) + per_byte.mul_f64(count as f64);
                drop(sender.send((free + delay, buffer[..count].to_vec())));
            }
        });
        thread::spawn(move || {
            drop(to.set_nodelay(true));
            for (due, bytes) in queue {
                thread::sleep(due.saturating_duration_since(Instant::now()));
                drop(to.write_all(&bytes));
            }
            drop(to.shutdown(Shutdown::Both));
        });
    };
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let target = target.clone();
            thread::spawn(move || {
                let server = TcpStream::connect(target).ok()?;
                carry(client.try_clone().ok()?, server.try_clone().ok()?, per_byte);
                carry(server, client, Duration::ZERO);
                Some(())
            });
        }
    });
    Ok(port)
}
