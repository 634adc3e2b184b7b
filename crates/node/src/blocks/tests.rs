//! What must hold for all blocks together: each request finds its route, and no name or number is used twice.

use super::BLOCKS;
use http::Method;
use std::collections::BTreeSet;

#[test]
fn every_error_code_is_well_formed() {
    for entry in BLOCKS.descriptions().flat_map(|block| block.errors) {
        let known = ["ERR_", "DAPR_SCHEDULER_"].iter().any(|start| entry.code.starts_with(start));
        assert!(known, "{entry:?}");
        assert!((400..600).contains(&entry.http), "{entry:?}");
        assert!(entry.remedy.is_empty() || entry.remedy.ends_with('.'), "{entry:?}");
        assert!(entry.reason.is_empty() || entry.reason.starts_with("DAPR_"), "{entry:?}");
    }
}

#[test]
fn names_of_metrics_are_lower_snake_case_and_unique() {
    let mut seen = BTreeSet::new();
    for metric in BLOCKS.descriptions().flat_map(|block| block.metrics.iter().chain(block.gauges)) {
        assert!(metric.name.bytes().all(|b| b.is_ascii_lowercase() || b == b'_'), "{metric:?}");
        assert!(seen.insert(metric.name), "{metric:?}");
    }
}

#[test]
fn no_table_number_belongs_to_two_blocks() {
    // Probes of the store, `coordination`, `identity`, the choice of stand-ins and the records of components.
    let mut taken: BTreeSet<u16> =
        (0..=0xff).chain(0x0300..=0x04ff).chain(0x1500..=0x1502).collect();
    for block in BLOCKS.descriptions() {
        assert!(
            block.tables.into_iter().flatten().all(|table| taken.insert(table)),
            "{}",
            block.name
        );
    }
}

#[test]
fn allow_and_deny_lists_can_name_what_releases_had() {
    let released = "actors asyncapi bindings configuration conversation crypto dead-letters flags groups healthz invoke jobs lock \
        metadata policies publish registry schema-registry secrets shutdown state subscribe subtlecrypto topics unlock workflows";
    let names = BLOCKS.api_names();
    assert_eq!(released.split(' ').find(|name| !names.contains(name)), None);
}

#[test]
fn table() {
    check(
        "\
        GET /v1.0/state/s/k            GetState s k
        GET /v1.0/state/s/bulk         GetState s bulk
        GET /v1.0/state/s              Unmatched - -
        GET /v1.0/state/s/a/b          GetState s a/b
        DELETE /v1.0/state/s/a/b/c     DeleteState s a/b/c
        DELETE /v1.0/state/s/k         DeleteState s k
        POST /v1.0/state/s             SaveState s -
        PUT /v1.0/state/s              SaveState s -
        PATCH /v1.0/state/s            Unmatched - -
        POST /v1.0/state/s/bulk        GetBulkState s -
        POST /v1.0/state/s/transaction ExecuteStateTransaction s -
        POST /v1.0/state/s/k           Unmatched - -
        POST /v1.0-alpha1/state/s/query QueryStateAlpha1 s -
        POST /v1.0/publish/p/t         PublishEvent p t
        POST /v1.0/publish/p/a/b/c     PublishEvent p a/b/c
        POST /v1.0/publish/p           PublishEvent p -
        POST /v1.0/publish             PublishEvent - -
        POST /v1.0/publish/bulk/p/t    BulkPublishEvent p t
        POST /v1.0-alpha1/publish/bulk/p/a/b BulkPublishEvent p a/b
        POST /v1.0/publish/bulk/p      PublishEvent bulk p
        POST /v1.0-alpha1/publish/p/t  Unmatched - -
        GET /v1.0/publish/p/t          Unmatched - -
        PATCH /v1.0/invoke/a/method/x/y InvokeService a x/y
        GET /v1.0/invoke/a/method      InvokeService a -
        GET /v1.0/invoke/http%3A%2F%2Fh/method/x InvokeService http%3A%2F%2Fh x
        GET /v1.0/invoke/http:/h:80/method/x InvokeService http:/h:80 x
        GET /v1.0/invoke/a             Unmatched - -
        GET /v1.0/secrets/s/k          GetSecret s k
        GET /v1.0/secrets/s/a/b        GetSecret s a/b
        GET /v1.0/secrets/s/bulk       GetBulkSecret s -
        GET /v1.0/metadata             GetMetadata - -
        PUT /v1.0/metadata/k           SetMetadata k -
        GET /v1.0/healthz              Healthz - -
        HEAD /v1.0/healthz             Healthz - -
        GET /v1.0/healthz/outbound     HealthzOutbound - -
        POST /v1.0/shutdown            Shutdown - -
        POST /v1.0-alpha2/conversation/c/converse Converse c/converse -
        GET /v1.0-alpha1/policies/app  GetPolicy app -
        POST /v1.0-alpha1/policies/app/open SetPolicy app open
        POST /v1.0-alpha1/policies/app Unmatched - -
        GET /v1.0-alpha1/registry      GetRegistry - -
        GET /v1.0-alpha1/registry/app  GetRegistry app -
        GET /v1.0-alpha1/registry/a/b  Unmatched - -
        POST /v1.0-alpha1/registry     Unmatched - -
        GET /v1.0/policies/app         Unmatched - -
        GET /                          Unmatched - -
        GET /v2.0/state/s/k            Unmatched - -",
    );

    let bulk = BLOCKS.routes().find(&Method::POST, "/v1.0-alpha1/publish/bulk/p/t").unwrap();
    assert_eq!(bulk.version, "v1alpha1");
    assert_eq!(bulk.template, "/v1.0/publish/bulk/{pubsub}/{topic}");
}

#[test]
fn configuration_and_flags() {
    check(
        "\
        GET /v1.0/configuration/c      GetConfiguration c -
        GET /v1.0-alpha1/configuration/c GetConfiguration c -
        GET /v1.0/configuration/c/subscribe SubscribeConfiguration c -
        GET /v1.0/configuration/c/id/unsubscribe UnsubscribeConfiguration c id
        POST /v1.0-alpha1/configuration/c SetConfiguration c -
        POST /v1.0/configuration/c     Unmatched - -
        GET /v1.0-alpha1/configuration/c/k/history GetConfigurationHistory c k
        GET /v1.0/configuration/c/k/history Unmatched - -
        GET /v1.0/configuration/c/k    Unmatched - -
        GET /v1.0-alpha1/flags         ListFlags - -
        GET /v1.0-alpha1/flags/f       GetFlag f -
        PUT /v1.0-alpha1/flags/f       SetFlag f -
        DELETE /v1.0-alpha1/flags/f    DeleteFlag f -
        GET /v1.0-alpha1/flags/f/history GetFlagHistory f -
        POST /v1.0-alpha1/flags/f/outcomes ReportOutcomes f -
        POST /v1.0-alpha1/flags        Unmatched - -
        POST /ofrep/v1/evaluate/flags  EvaluateFlags - -
        POST /ofrep/v1/evaluate/flags/f EvaluateFlag f -
        GET /ofrep/v1/evaluate/flags/f Unmatched - -
        POST /ofrep/v1/evaluate/flagsf Unmatched - -",
    );
}

#[test]
fn locks() {
    check(
        "\
        POST /v1.0-alpha1/lock/l       TryLockAlpha1 l -
        POST /v1.0-alpha1/lock/l/renew RenewLock l -
        POST /v1.0-alpha1/lock/l/r     Unmatched - -
        GET /v1.0-alpha1/lock/l/r      GetLock l r
        GET /v1.0-alpha1/lock/l        ListLocks l -
        DELETE /v1.0-alpha1/lock/l/r   ForceUnlock l r
        POST /v1.0-alpha1/unlock/l     UnlockAlpha1 l -
        POST /v1.0/lock/l              Unmatched - -
        POST /v1.0-alpha1/sessions/l   OpenSession l -
        POST /v1.0-alpha1/sessions/l/i RenewSession l i
        GET /v1.0-alpha1/sessions/l/i  GetSession l i
        DELETE /v1.0-alpha1/sessions/l/i CloseSession l i
        GET /v1.0-alpha1/sessions/l    Unmatched - -
        POST /v1.0-alpha1/barrier/l    ArriveAtBarrier l -
        GET /v1.0-alpha1/barrier/l/b   GetBarrier l b
        POST /v1.0-alpha1/barrier/l/b  Unmatched - -
        POST /v1.0-alpha1/groups/l/g/join JoinGroup l g
        POST /v1.0-alpha1/groups/l/g/release ReleaseSlots l g
        POST /v1.0-alpha1/groups/l/g/leave LeaveGroup l g
        POST /v1.0-alpha1/groups/l/g/resize ResizeGroup l g
        GET /v1.0-alpha1/groups/l/g    GetGroup l g
        GET /v1.0-alpha1/groups/l      ListGroups l -
        POST /v1.0-alpha1/groups/l/g   Unmatched - -
        POST /v1.0-alpha1/groups/l/g/x Unmatched - -",
    );
}

/// Checks lines of a method, a path, the operation's name and the values of the placeholders.
fn check(table: &str) {
    for line in table.lines() {
        let mut words = line.split_whitespace();
        let method = words.next().unwrap();
        let path = words.next().unwrap();
        let found = BLOCKS.routes().find(&Method::from_bytes(method.as_bytes()).unwrap(), path);
        let (name, names) = found.map_or(("Unmatched", [""; 2]), |m| (m.route.name, m.values()));
        let [first, second] = names.map(|part| if part.is_empty() { "-" } else { part });
        let expected: Vec<&str> = words.collect();
        assert_eq!([name, first, second].to_vec(), expected, "{method} {path}");
    }
}

#[test]
fn every_route_finds_itself() {
    for (route, version, _) in BLOCKS.routes().all() {
        let path = format!("/{version}/{}", route.path.replace(['?', '*', '+'], ""));
        let method = route.methods.first().unwrap_or(&Method::PATCH);
        assert_eq!(BLOCKS.routes().find(method, &path).unwrap().route.name, route.name, "{path}");
    }
}

#[test]
fn the_openapi_document_has_unique_names_and_no_dangling_reference() {
    let document = outrigger_server::http::openapi::of(&BLOCKS);
    let text = document.to_string();
    let after = |start| text.split(start).skip(1).map(|rest| rest.split('"').next().unwrap());
    assert!(after("\"$ref\":\"#").count() > 100);
    assert_eq!(after("\"$ref\":\"#").find(|pointer| document.pointer(pointer).is_none()), None);
    let mut seen = BTreeSet::new();
    assert_eq!(after("\"operationId\":\"").find(|id| !seen.insert(*id)), None);

    // OpenAPI forbids two paths that differ only in the names of their placeholders.
    let mut shapes = BTreeSet::new();
    for path in document["paths"].as_object().unwrap().keys() {
        let shape: Vec<_> =
            path.split('/').map(|part| part.strip_prefix('{').map_or(part, |_| "")).collect();
        assert!(shapes.insert(shape), "{path}");
    }
}
