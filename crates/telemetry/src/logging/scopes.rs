//! The names under which users know the parts of the runtime: in the field `scope`, and in log filters.
//!
//! The name of a part is the path of its module, unless [`ALIASES`] gives it another.

/// A module, with everything in it, that users know by another path.
struct Alias {
    module: &'static str,
    known_as: &'static str,
}

/// Users have alerts and filters for these parts under these names. The first row that fits counts.
const ALIASES: &[Alias] = &[
    Alias { module: "outrigger_backups", known_as: "outrigger_node::backups" },
    Alias {
        module: "outrigger_calls::outbound::redirects",
        known_as: "outrigger_calls::redirects",
    },
    Alias { module: "outrigger_changes::handover", known_as: "outrigger_node::reload::handover" },
    Alias {
        module: "outrigger_changes::wording",
        known_as: "outrigger_node::leftovers::renamed_sagas",
    },
    Alias { module: "outrigger_changes", known_as: "outrigger_node" },
    Alias {
        module: "outrigger_coordination::lock::pending",
        known_as: "outrigger_coordination::lock::acquire",
    },
    Alias { module: "outrigger_credentials::apps", known_as: "outrigger_node::identity" },
    Alias { module: "outrigger_credentials::pod", known_as: "outrigger_node::pod_identity" },
    Alias { module: "outrigger_events::tail", known_as: "outrigger_node::topic_tail" },
    Alias {
        module: "outrigger_membership::locations",
        known_as: "outrigger_node::cluster::locations",
    },
    Alias { module: "outrigger_membership::peers::routes", known_as: "outrigger_node::peers" },
    Alias {
        module: "outrigger_membership::peers::socket_server",
        known_as: "outrigger_node::peers",
    },
    Alias {
        module: "outrigger_membership::remote::client",
        known_as: "outrigger_node::peers::remote",
    },
    Alias { module: "outrigger_membership::remote", known_as: "outrigger_node::peers::remote" },
    Alias { module: "outrigger_membership", known_as: "outrigger_node" },
    Alias { module: "outrigger_node::reports", known_as: "outrigger_node" },
    Alias { module: "outrigger_node::shutdown", known_as: "outrigger_node" },
    Alias { module: "outrigger_node::start", known_as: "outrigger_node" },
    Alias { module: "outrigger_server::outages", known_as: "outrigger_server::health::outages" },
    Alias { module: "outrigger_telemetry::traces", known_as: "outrigger_node::telemetry" },
];

/// The scope of an event's target: `outrigger_events::deliver` is `events.deliver`.
pub(super) fn scope(target: &str) -> String {
    let (head, rest) = ALIASES
        .iter()
        .find_map(|alias| Some((alias.known_as, within(target, alias.module)?)))
        .unwrap_or((target, ""));
    let head = head.strip_prefix("outrigger_").unwrap_or(head);
    format!("{head}{rest}").replace("::", ".")
}

/// `filter`, with a directive for each module that one of its directives names by an alias.
pub(super) fn with_aliases(filter: &str) -> String {
    let mut directives: Vec<_> = filter.split(',').map(split_target).collect();
    // Several directives can lead to one module. The last one counts, and that must be the most specific.
    directives.sort_by_key(|(target, _)| target.len());
    let mut all = Vec::new();
    for (target, level) in directives {
        let modules = ALIASES.iter().filter_map(|alias| alias.module_for(target));
        all.extend(modules.map(|module| format!("{module}{level}")));
    }
    all.push(filter.to_owned());
    all.join(",")
}

impl Alias {
    /// The part of this module that a directive for `target` means. A directive matches every path that begins with its target.
    fn module_for(&self, target: &str) -> Option<String> {
        if target.is_empty() {
            return None;
        }
        // Also where the directive matches the module by itself: another one may have been repeated for this module.
        if self.module.starts_with(target) || self.known_as.starts_with(target) {
            return Some(self.module.to_owned());
        }
        within(target, self.known_as).map(|rest| format!("{}{rest}", self.module))
    }
}

/// What follows `module` in `path`, if `path` is that module or lies in it.
fn within<'a>(path: &'a str, module: &str) -> Option<&'a str> {
    path.strip_prefix(module).filter(|rest| rest.is_empty() || rest.starts_with("::"))
}

/// Splits a directive such as `outrigger_node=debug` behind its target.
fn split_target(directive: &str) -> (&str, &str) {
    let directive = directive.trim();
    directive.split_at(directive.find(['=', '[']).unwrap_or(directive.len()))
}

#[cfg(test)]
mod tests {
    use super::{scope, with_aliases};
    use tracing::{Level, enabled};
    use tracing_subscriber::{EnvFilter, layer::SubscriberExt};

    /// Whether `filter` lets debug events of the peers, the cluster and the trace export through.
    fn debugged(filter: &str) -> [bool; 3] {
        let filter = EnvFilter::try_new(with_aliases(filter)).unwrap();
        tracing::subscriber::with_default(tracing_subscriber::registry().with(filter), || {
            [
                enabled!(target: "outrigger_membership::remote::client", Level::DEBUG),
                enabled!(target: "outrigger_membership::cluster", Level::DEBUG),
                enabled!(target: "outrigger_telemetry::traces", Level::DEBUG),
            ]
        })
    }

    #[test]
    fn a_module_with_an_alias_logs_under_it() {
        assert_eq!(scope("outrigger_membership::remote::client"), "node.peers.remote");
        assert_eq!(scope("outrigger_membership::remote::server"), "node.peers.remote.server");
        assert_eq!(scope("outrigger_membership::peers::members"), "node.peers.members");
        assert_eq!(scope("outrigger_credentials::apps::renewal"), "node.identity.renewal");
        assert_eq!(scope("outrigger_telemetry::traces"), "node.telemetry");
        assert_eq!(scope("outrigger_telemetry::traces_of"), "telemetry.traces_of");
        assert_eq!(scope("h2::codec"), "h2.codec");
    }

    #[test]
    fn a_filter_finds_a_module_by_its_alias() {
        for (filter, expected) in [
            ("info,", [false, false, false]),
            ("info", [false, false, false]),
            ("info,outrigger_node=debug", [true, true, true]),
            ("info,outrigger_node::peers=debug", [true, false, false]),
            ("outrigger_node::telemetry=warn,outrigger_node=debug", [true, true, false]),
            ("outrigger=debug,outrigger_node::cluster=warn", [true, false, true]),
            ("outrigger_node=info,outrigger_membership=debug", [true, true, false]),
        ] {
            assert_eq!(debugged(filter), expected, "{filter}");
        }
    }
}
