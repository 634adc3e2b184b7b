//! The limit on open files. The runtime raises its own, since each connection takes one and its store fails without any. Apps keep
//! the limit that they would have had: some cannot use descriptors above 1,024.

use nix::sys::resource::{Resource::RLIMIT_NOFILE, getrlimit, rlim_t, setrlimit};
use std::{
    os::fd::{AsRawFd, BorrowedFd},
    process::Command,
    sync::OnceLock,
};

/// The variable that takes the original limit to the [shim](super::shim).
const VARIABLE: &str = "OUTRIGGER_APP_OPEN_FILES";
/// The limits that the runtime asks for, in this order. macOS refuses the first although it reports no hard limit; the second is
/// its `OPEN_MAX`.
const WANTED: [rlim_t; 2] = [1 << 20, 10_240];
/// The descriptors that clients' connections leave to the store and to outgoing connections.
const RESERVE: rlim_t = 64;

static ORIGINAL: OnceLock<rlim_t> = OnceLock::new();

/// Raises this process's limit as far as it may.
pub fn raise_open_files() {
    let Ok((soft, hard)) = getrlimit(RLIMIT_NOFILE) else { return };
    let raise_to = |wanted| soft < wanted && setrlimit(RLIMIT_NOFILE, wanted, hard).is_ok();
    if WANTED.into_iter().any(|wanted| raise_to(wanted.min(hard))) {
        ORIGINAL.get_or_init(|| soft);
    }
}

/// Whether only the reserve is left. A copy of `any` descriptor tells, since it gets the lowest free number.
#[must_use]
pub fn is_short_of_open_files(any: BorrowedFd<'_>) -> bool {
    let Ok((limit, _)) = getrlimit(RLIMIT_NOFILE) else { return false };
    let Ok(copy) = any.try_clone_to_owned() else { return true };
    rlim_t::from(copy.as_raw_fd().unsigned_abs()) >= limit - RESERVE.min(limit / 4)
}

/// Tells the shim that `start` runs of the original limit.
pub(super) fn pass_on(start: &mut Command) {
    start.envs(ORIGINAL.get().map(|soft| (VARIABLE, soft.to_string())));
}

/// In the shim: restores the original limit for `app`.
pub(super) fn restore(app: &mut Command) {
    app.env_remove(VARIABLE);
    let original = std::env::var(VARIABLE).ok().and_then(|text| text.parse().ok());
    if let Some((soft, (_, hard))) = original.zip(getrlimit(RLIMIT_NOFILE).ok()) {
        let _ = setrlimit(RLIMIT_NOFILE, soft, hard);
    }
}
