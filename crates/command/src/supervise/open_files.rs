//! The limit on open files. The runtime raises its own, since each connection takes one and its store fails without any. Apps keep
//! the limit that they would have had: some cannot use descriptors above 1,024.

use nix::sys::resource::{Resource::RLIMIT_NOFILE, getrlimit, rlim_t, setrlimit};
use std::{process::Command, sync::OnceLock};

/// The variable that takes the original limit to the [shim](super::shim).
const VARIABLE: &str = "OUTRIGGER_APP_OPEN_FILES";
/// The most that the runtime asks for.
const WANTED: rlim_t = 1 << 20;

static ORIGINAL: OnceLock<rlim_t> = OnceLock::new();

/// Raises this process's limit as far as it may.
pub fn raise_open_files() {
    if let Ok((soft, hard)) = getrlimit(RLIMIT_NOFILE)
        && soft < hard.min(WANTED)
        && setrlimit(RLIMIT_NOFILE, hard.min(WANTED), hard).is_ok()
    {
        ORIGINAL.get_or_init(|| soft);
    }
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
