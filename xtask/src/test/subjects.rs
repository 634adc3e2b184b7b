//! Which end-to-end tests and pages are about which crate, for `cargo xtask test --changed`.
//!
//! Nearly all of those tests save some state or publish an event, but a fault of a block shows first in the tests about it.
//! A crate without a row, such as `server` or a new block, brings all tests that use the binary.

use super::selection::{Check, Selection};
use crate::{checked::END_TO_END, clients::Language};

/// A crate, and the checks about it that use the binary.
pub(super) struct Subject {
    /// Without the prefix `outrigger-`.
    pub(super) name: &'static str,
    /// [Suites](super::suites) of `tests/it`, with spaces between them.
    it: &'static str,
    /// Suites of `tests/connectors`.
    connectors: &'static str,
    /// Pages in `docs`, without `.md`.
    pages: &'static str,
    checks: &'static [Check],
}

/// One of the clients' scenarios sends every kind of request that the libraries can make.
const CLIENT: &[Check] = &[Check::Client(Language::Go)];

const NONE: Subject = Subject { name: "", it: "", connectors: "", pages: "", checks: &[] };

pub(super) const ALL: &[Subject] = &[
    Subject {
        name: "actors",
        it: "actors clients",
        connectors: "actors",
        pages: "concepts/actors",
        ..NONE
    },
    Subject {
        name: "backups",
        it: "backup clocks namespaces::erasure namespaces::lifecycle restore restore_safety",
        connectors: "backups restores",
        pages: "operate/backup",
        ..NONE
    },
    Subject {
        name: "bindings",
        it: "bindings jobs",
        connectors: "postgres_binding pluggable",
        pages: "concepts/bindings",
        ..NONE
    },
    Subject { name: "buckets", it: "payloads restore", connectors: "backups", ..NONE },
    Subject {
        name: "configuration",
        it: "configuration",
        connectors: "configuration",
        pages: "concepts/configuration concepts/flags",
        ..NONE
    },
    Subject {
        name: "connectors",
        it: "documents::connect outgoing",
        connectors: EVERY_SUITE,
        ..NONE
    },
    Subject { name: "console", pages: "operate/console", checks: &[Check::Journeys], ..NONE },
    Subject { name: "consul", connectors: "consul", pages: "operate/consul", ..NONE },
    Subject { name: "contracts", it: "gateway", pages: "concepts/contracts", ..NONE },
    Subject {
        name: "controller",
        it: "pod_identity",
        connectors: "kubernetes kubernetes_chart",
        ..NONE
    },
    Subject { name: "cryptography", it: "bindings", pages: "concepts/cryptography", ..NONE },
    Subject {
        name: "engine-postgres",
        connectors: "engine_postgres engine_postgres_node backups",
        pages: "operate/postgresql",
        ..NONE
    },
    Subject {
        name: "engine-raft",
        it: "cluster clocks pod_identity",
        pages: "operate/cluster",
        ..NONE
    },
    Subject {
        name: "events",
        it: "delivery history payloads streaming_subscriptions",
        connectors: "delivery::from_an_embedded_topic pubsub::conformance_table redis_streams outbox",
        pages: "concepts/events concepts/dead-letters concepts/claim-check",
        ..NONE
    },
    Subject {
        name: "gateway",
        it: "gateway",
        pages: "concepts/gateway concepts/contracts concepts/json-to-grpc",
        ..NONE
    },
    Subject {
        name: "insight",
        it: "rollouts",
        pages: "operate/slos operate/telemetry",
        checks: &[Check::Journeys],
        ..NONE
    },
    Subject { name: "jobs", it: "jobs once", pages: "concepts/jobs", ..NONE },
    Subject {
        name: "locks",
        it: "locks groups",
        connectors: "locks",
        pages: "concepts/locks concepts/groups",
        checks: CLIENT,
    },
    Subject {
        name: "namespaces",
        it: "namespaces",
        connectors: "namespaces",
        pages: "operate/namespaces operate/erasure",
        ..NONE
    },
    Subject { name: "rollouts", it: "rollouts", pages: "concepts/rollouts", ..NONE },
    Subject {
        name: "sagas",
        it: "sagas",
        connectors: "triggers",
        pages: "concepts/sagas",
        checks: CLIENT,
    },
    Subject {
        name: "schemas",
        it: "schemas payloads",
        connectors: "kafka_avro",
        pages: "concepts/schemas",
        ..NONE
    },
    Subject { name: "secrets", connectors: "secrets", pages: "concepts/secrets", ..NONE },
    Subject { name: "shards", connectors: "sharded", pages: "concepts/shards", ..NONE },
    Subject { name: "sites", it: "sites", pages: "concepts/sites", ..NONE },
    Subject {
        name: "state",
        it: "bad_input compat crash",
        connectors: "cached encryption outbox queries state state_copy state_reloads",
        pages: "concepts/state concepts/queries concepts/caching",
        checks: CLIENT,
    },
    Subject { name: "streams", it: "streams", pages: "concepts/streams", checks: CLIENT, ..NONE },
    Subject {
        name: "testkit",
        it: "testkit",
        pages: "concepts/testing concepts/simulate",
        checks: CLIENT,
        ..NONE
    },
    Subject {
        name: "transactions",
        connectors: "two_phase",
        pages: "concepts/transactions",
        ..NONE
    },
    Subject { name: "transcoding", it: "gateway", pages: "concepts/json-to-grpc", ..NONE },
    Subject {
        name: "workflow",
        it: "workflows deploys repairs clients once",
        pages: "concepts/workflows",
        ..NONE
    },
];

/// Stands for the whole of a test program.
const EVERY_SUITE: &str = "*";

/// The data of earlier releases must open, and each route needs a case in the test of isolation.
const OF_EVERY_SUBJECT: [&str; 2] =
    ["it::released", "it::namespaces::every_route::every_route_and_rpc_has_a_case"];

/// The suites that read the files in `deploy`.
pub(super) const DEPLOYMENT: &[&str] = &["connectors::kubernetes", "connectors::kubernetes_chart"];
/// The suites that read the files in `tests/released`.
pub(super) const RELEASED_DATA: &[&str] =
    &["it::released", "connectors::companion", "connectors::kubernetes_chart"];

/// The checks about `package`, which is part of the binary.
pub(super) fn about(package: &str) -> Selection {
    let name = package.strip_prefix("outrigger-");
    let Some(subject) = ALL.iter().find(|subject| Some(subject.name) == name) else {
        return Selection {
            suites: END_TO_END.map(str::to_owned).into(),
            checks: Check::all().filter(|check| check.needs_binary()).collect(),
            ..Selection::default()
        };
    };

    let mut selection = Selection::default();
    for (program, suites) in [("it", subject.it), ("connectors", subject.connectors)] {
        selection.suites.extend(suites.split_whitespace().map(|suite| match suite {
            EVERY_SUITE => program.to_owned(),
            _ => format!("{program}::{suite}"),
        }));
    }

    let pages = subject.pages.split_whitespace();
    selection.pages.extend(pages.map(|page| format!("docs/{page}.md").into()));
    selection.checks.extend(subject.checks);
    selection.suites.extend(OF_EVERY_SUBJECT.map(str::to_owned));
    // Every block describes its routes, commands and errors there.
    selection.checks.insert(Check::GeneratedPages);
    selection
}
