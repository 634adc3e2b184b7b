//! When an app that `run` has started is restarted although it has not exited.

use crate::{Layers, row};
use outrigger_command::{
    failure::{Exit, Failure},
    supervise::Liveness,
};

const HANG_TIMEOUT: &str = "app.hang-timeout";
const START_TIMEOUT: &str = "app.start-timeout";
const LIVENESS_PATH: &str = "app.liveness-path";
const MAX_MEMORY: &str = "app.max-memory";

/// A smaller limit is a number whose unit was forgotten, and would restart the app for ever.
const MEMORY_BYTES_MIN: u64 = 1 << 20;

/// The watchdog of one app. Data only.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WatchdogSettings {
    /// Its liveness probe, if it has one.
    pub probe: Option<ProbeSettings>,
    /// The most memory that its processes may use together.
    pub memory_bytes_max: Option<u64>,
}

/// How an app is probed for hangs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProbeSettings {
    /// How long probes may fail.
    pub liveness: Liveness,
    /// The path of a probe over HTTP. It begins with a slash.
    pub path: String,
    /// Whether the response must have a 2xx status. Otherwise any response is a success.
    pub needs_success: bool,
}

impl WatchdogSettings {
    /// The typed view of `layers`, for an app that this process starts.
    ///
    /// # Errors
    /// When a setting cannot work, or would have no effect.
    pub fn read(layers: &Layers) -> Result<Self, Failure> {
        let memory_bytes_max = layers.bytes(MAX_MEMORY);
        if memory_bytes_max.is_some_and(|bytes| bytes < MEMORY_BYTES_MIN) {
            return Err(refusal(layers, MAX_MEMORY, "must be at least 1Mi")
                .help("a plain number counts bytes; write a size such as 512Mi"));
        }
        Ok(Self { probe: probe(layers)?, memory_bytes_max })
    }

    /// Whether `layers` has any setting of the watchdog.
    pub fn is_asked_for(layers: &Layers) -> bool {
        [HANG_TIMEOUT, START_TIMEOUT, LIVENESS_PATH, MAX_MEMORY]
            .iter()
            .any(|key| is_given(layers, key))
    }
}

fn probe(layers: &Layers) -> Result<Option<ProbeSettings>, Failure> {
    let Some(hang_timeout) = layers.duration(HANG_TIMEOUT) else {
        return match [START_TIMEOUT, LIVENESS_PATH].into_iter().find(|key| is_given(layers, key)) {
            Some(key) => Err(refusal(layers, key, "has no effect without a hang timeout")
                .help("add --app-hang-timeout, or appHangTimeout in a run file")),
            None => Ok(None),
        };
    };
    // A detected port may be that of a debugger, and an app that never listens would be restarted for ever.
    if layers.port("app.port").is_none() {
        return Err(refusal(layers, HANG_TIMEOUT, "needs the app's port").help(
            "add --app-port, or appPort in a run file; an app without a port cannot be probed",
        ));
    }

    let liveness_path = layers.text(LIVENESS_PATH);
    let is_grpc = layers.text("app.protocol").is_some_and(|protocol| protocol.starts_with("grpc"));
    if is_grpc && liveness_path.is_some() {
        return Err(refusal(layers, LIVENESS_PATH, "is only for apps that speak HTTP")
            .help("remove it; any response to the gRPC health check then counts"));
    }
    let path_key = if liveness_path.is_some() { LIVENESS_PATH } else { "app.health.path" };
    let path = layers.text(path_key).unwrap_or_default();
    // Every probe of such a path would fail.
    if path.contains("://") || !path.chars().all(|c| c.is_ascii_graphic() && !"<>`".contains(c)) {
        return Err(refusal(layers, path_key, "must be a path such as /livez"));
    }

    let start_timeout = layers.duration(START_TIMEOUT).unwrap_or_default();
    Ok(Some(ProbeSettings {
        liveness: Liveness { start_timeout, hang_timeout },
        path: format!("/{}", path.strip_prefix('/').unwrap_or(path)),
        needs_success: liveness_path.is_some(),
    }))
}

/// An empty value switches off what a weaker layer has set.
fn is_given(layers: &Layers, key: &str) -> bool {
    layers.entry(key).and_then(|entry| entry.values.last()).is_some_and(|value| !value.is_empty())
}

fn refusal(layers: &Layers, key: &str, problem: &str) -> Failure {
    Failure::new("OUTR-0001", Exit::Usage, format!("--{} {problem}", row(key).flag))
        .at(layers.origin(key))
}

#[cfg(test)]
mod tests {
    use super::WatchdogSettings;
    use crate::{Layers, Origin, row};
    use outrigger_command::failure::Failure;

    const PORT: (&str, &str) = ("app.port", "8000");
    const HANG: (&str, &str) = ("app.hang-timeout", "30");

    fn read(pairs: &[(&str, &str)]) -> Result<WatchdogSettings, Failure> {
        let mut layers = Layers::default();
        for (key, value) in pairs {
            layers.set(row(key), vec![(*value).to_owned()], Origin::Flag("test".into()))?;
        }
        WatchdogSettings::read(&layers)
    }

    #[test]
    fn only_a_liveness_path_needs_a_successful_response() {
        assert_eq!(read(&[PORT]).unwrap(), WatchdogSettings::default());

        let probe = read(&[PORT, HANG]).unwrap().probe.unwrap();
        assert_eq!((&*probe.path, probe.needs_success), ("/healthz", false));
        assert_eq!(probe.liveness.hang_timeout.as_secs(), 30);
        assert_eq!(probe.liveness.start_timeout.as_secs(), 300);

        let probe = read(&[PORT, HANG, ("app.liveness-path", "livez")]).unwrap().probe.unwrap();
        assert_eq!((&*probe.path, probe.needs_success), ("/livez", true));
    }

    #[test]
    fn what_cannot_work_is_refused() {
        let path = ("app.liveness-path", "/livez");
        let cases: [(&[(&str, &str)], &str); 7] = [
            (&[HANG], "needs the app's port"),
            (&[PORT, ("app.hang-timeout", "0")], "between 1s and 24h"),
            (&[PORT, path], "without a hang timeout"),
            (&[PORT, ("app.start-timeout", "1m")], "without a hang timeout"),
            (&[PORT, HANG, path, ("app.protocol", "grpc")], "speak HTTP"),
            (&[PORT, HANG, ("app.liveness-path", "http://localhost/livez")], "must be a path"),
            (&[("app.max-memory", "512")], "at least 1Mi"),
        ];
        for (pairs, expected) in cases {
            let failure = read(pairs).unwrap_err().to_string();
            assert!(failure.contains(expected), "{failure}");
        }
    }
}
