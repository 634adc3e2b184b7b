//! Detects port conflicts between the apps of a run file. Two apps of one id are two instances of it.

use super::App;
use crate::{codes, fields::Report, issue::Issue};
use std::collections::BTreeMap;

/// Reports ports used twice.
pub(super) fn check(report: &mut Report, apps: &[App]) {
    // An app may listen on another host, so ports conflict only on the same host.
    let mut taken: BTreeMap<(&str, &str), (&App, &str)> = BTreeMap::new();
    for app in apps {
        let setting = |key| app.settings.get(key)?.last().map(String::as_str);
        let host = match setting("app.channel-address") {
            None | Some("localhost") => "127.0.0.1",
            Some(host) => host,
        };
        for (host, name, key) in [
            (host, "appPort", "app.port"),
            ("127.0.0.1", "daprHTTPPort", "http.port"),
            ("127.0.0.1", "daprGRPCPort", "grpc.port"),
            ("127.0.0.1", "daprInternalGRPCPort", "peer.port"),
            ("127.0.0.1", "metricsPort", "metrics.port"),
            ("127.0.0.1", "profilePort", "profiling.port"),
        ] {
            if key == "profiling.port" && setting("profiling.enabled") != Some("true") {
                continue;
            }
            let Some(port) = setting(key) else { continue };
            let Some((other, theirs)) = taken.get(&(host, port)) else {
                taken.insert((host, port), (app, name));
                continue;
            };

            let id = &app.app_id;
            let their_id = &other.app_id;
            let message =
                format!("{name} of the app {id} is {port}, and so is {theirs} of {their_id}");
            report.push(Issue::error(codes::PORT_CLASH, app.origin.clone(), message));
        }
    }
}
