//! Acknowledged writes survive `kill -9`.

use crate::harness::{Sandbox, get, set};
use nix::sys::signal::Signal;

#[test]
fn state_survives_a_kill_at_any_moment() {
    let sandbox = Sandbox::new();
    let mut written = 0;
    for _ in 0..3 {
        let (running, port) = sandbox.sidecar(&["--data-dir", "data"]);
        for number in 0..written {
            assert_eq!(get(port, &format!("k{number}")), number.to_string());
        }
        for _ in 0..20 {
            assert_eq!(set(port, &format!("k{written}"), &written.to_string()), 204);
            written += 1;
        }
        running.signal(Signal::SIGKILL);
        assert_eq!(running.end().0, 128 + 9);
    }
}

#[test]
fn ephemeral_state_is_not_persisted() {
    let sandbox = Sandbox::new();
    let (running, port) = sandbox.sidecar(&["--ephemeral"]);
    assert_eq!(set(port, "k", "1"), 204);
    running.stop();
    let (_running, port) = sandbox.sidecar(&["--ephemeral"]);
    assert_eq!(get(port, "k"), "");
    assert!(!sandbox.path().join(".local/share/outrigger").exists());
}
