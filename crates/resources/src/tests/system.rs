//! Names across the documents of a system, and what is in force.

use crate::{
    Configuration, Issue, Severity,
    system::{App, AppGroup, Extent, System},
};
use std::path::Path;

const RESOURCES: &str = "\
{apiVersion: dapr.io/v1alpha1, kind: Component, metadata: {name: orders-db}, spec: {type: state.outrigger}, scopes: [shop]}
---
{apiVersion: dapr.io/v1alpha1, kind: Component, metadata: {name: vault}, spec: {type: secretstores.local.file}}
---
{apiVersion: dapr.io/v1alpha1, kind: Component, metadata: {name: events}, spec: {type: pubsub.outrigger, metadata: [
  {name: protectedTopics, value: refunds}, {name: publishingScopes, value: 'shop=refunds,placed;billing='}]}}
---
{apiVersion: dapr.io/v1alpha1, kind: Subscription, metadata: {name: s}, spec: {pubsubname: events, topic: placed, route: /a}}
---
{apiVersion: dapr.io/v1alpha1, kind: WorkflowAccessPolicy, metadata: {name: w}, scopes: [billing]}
---
{apiVersion: dapr.io/v1alpha1, kind: Resiliency, metadata: {name: r}, spec: {targets: {apps: {billing: {}}, components: {events: {}}}}}
---
{apiVersion: outrigger.dev/v1, kind: Saga, metadata: {name: order}, scopes: [shop], spec: {steps: [
  {name: a, call: {app: billing, path: /a}, locks: {store: orders-db, keys: [k]}, compensate: {publish: {pubsub: events, topic: refunds}}}]}}
---
{apiVersion: dapr.io/v1alpha1, kind: HTTPEndpoint, metadata: {name: bank}, scopes: [billing], spec: {baseUrl: 'https://bank.example'}}
---
{apiVersion: outrigger.dev/v1, kind: SLO, metadata: {name: slo}, spec: {calls: {app: shop}}}
---
{apiVersion: outrigger.dev/v1, kind: RoutePolicy, metadata: {name: staff}, spec: {apiKey: {}}}
---
{apiVersion: outrigger.dev/v1, kind: Composition, metadata: {name: c}, spec: {path: /c, parts: {p: {get: /p, app: shop}}}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: site}, spec: {rules: [{backendRefs: [{name: shop}]},
  {matches: [{path: {value: /admin}}], filters: [{type: ExtensionRef, extensionRef: {name: staff}}], backendRefs: [{name: billing}]}]}}
";

const CONFIGURATION: &str = "\
{apiVersion: dapr.io/v1alpha1, kind: Configuration, spec: {
  accessControl: {defaultAction: allow, policies: [{appId: shop, namespace: default, trustDomain: public, defaultAction: deny}]},
  api: {denied: [{name: lock, version: v1alpha1}]},
  secrets: {scopes: [{storeName: vault, deniedSecrets: [signing]}]}}}
";

/// Calls `ask` with the system in which `right` is written as `wrong`.
fn with<T>(right: &str, wrong: &str, extent: Extent, ask: impl Fn(&System<'_>) -> T) -> T {
    assert!(RESOURCES.contains(right) || CONFIGURATION.contains(right), "{right}");
    let (resources, mut issues) =
        crate::parse(Path::new("r.yaml"), RESOURCES.replacen(right, wrong, 1).as_bytes());
    let mut configuration = Configuration::default();
    issues.extend(configuration.read_file(
        Path::new("c.yaml"),
        CONFIGURATION.replacen(right, wrong, 1).as_bytes(),
        &|_| None,
    ));
    assert!(issues.iter().all(|issue| issue.severity == Severity::Note), "{issues:?}");

    let app =
        |id| App { id, namespace: "", is_gateway: id == "gateway", configuration: &configuration };
    let group = AppGroup {
        apps: ["shop", "billing", "gateway"].map(app).into(),
        resources: &resources,
        secrets: [("vault".to_owned(), vec!["signing".to_owned(), "db:password".to_owned()])]
            .into(),
        ..AppGroup::default()
    };
    ask(&System { groups: vec![group], other_apps: &[], extent, apis: vec![("lock", "v1alpha1")] })
}

fn findings(right: &str, wrong: &str, extent: Extent) -> Vec<Issue> {
    with(right, wrong, extent, |system| system.findings())
}

#[test]
fn each_wrong_name_is_found_with_the_right_one() {
    use Severity::{Error, Warning};
    assert_eq!(findings("", "", Extent::Whole), []);
    for (right, wrong, severity, remedy) in [
        ("app: billing", "app: biling", Warning, "mean billing?"),
        ("[signing]", "[db]", Error, "mean db:password?"),
        ("appId: shop", "appId: shop.default", Error, "mean shop?"),
        ("app: billing", "app: bank", Warning, "Add shop to the scopes"),
        ("[{name: shop}]", "[{name: bank}]", Warning, "Add gateway to the scopes"),
        ("store: orders-db", "store: orders_db", Warning, "mean orders-db?"),
        ("pubsub: events", "pubsub: event", Warning, "mean events?"),
        ("pubsubname: events", "pubsubname: vault", Warning, "Correct the name"),
        ("topic: refunds", "topic: refund", Warning, "publishingScopes"),
        ("topic: placed", "topic: plcaed", Warning, "mean"),
        ("{billing: {}}", "{invoicing: {}}", Warning, "Correct the name"),
        ("{events: {}}", "{evnets: {}}", Warning, "mean events?"),
        ("calls: {app: shop}", "calls: {app: shpo}", Warning, "mean shop?"),
        ("/p, app: shop", "/p, app: Shop", Warning, "mean shop?"),
        ("[{name: shop}]", "[{name: shops}]", Warning, "mean shop?"),
        ("scopes: [shop]", "scopes: [billing]", Warning, "Add shop to the scopes"),
        (
            "filters: [{type: ExtensionRef, extensionRef: {name: staff}}],",
            "",
            Warning,
            "ExtensionRef",
        ),
        (
            "spec: {targets: {apps: {billing: {}}",
            "scopes: [shop], spec: {targets: {apps: {billing: {inbound: {}}}",
            Error,
            "Add billing",
        ),
        ("billing='", "billnig='", Error, "mean billing?"),
        ("value: refunds", "value: refund", Error, "mean refunds?"),
        ("scopes: [billing]", "scopes: [Billing]", Error, "mean billing?"),
        ("appId: shop", "appId: shpo", Error, "mean shop?"),
        ("namespace: default", "namespace: defualt", Error, "mean default?"),
        ("storeName: vault", "storeName: secrets", Error, "Correct the name"),
        ("[signing]", "[singing]", Error, "mean signing?"),
        ("version: v1alpha1", "version: v1", Error, "versions: v1alpha1"),
    ] {
        let found = findings(right, wrong, Extent::Whole);
        let is_it = matches!(&found[..], [only] if only.severity == severity && only.remedy.contains(remedy) && only.origin.line > 0);
        assert!(is_it, "{wrong}: {found:#?}");
    }
}

#[test]
fn an_app_that_may_run_elsewhere_refuses_no_start() {
    let severities = |wrong, extent| {
        findings("{name: w}, scopes: [billing]", wrong, extent)
            .iter()
            .map(|issue| issue.severity)
            .collect::<Vec<_>>()
    };

    assert_eq!(
        severities("{name: w}, scopes: [stock, billing-2, billing-eu]", Extent::Partial),
        []
    );
    assert_eq!(severities("{name: w}, scopes: [stock]", Extent::RunFile), [Severity::Note]);
    assert_eq!(severities("{name: w}, scopes: [ship]", Extent::Partial), [Severity::Warning]);
    assert_eq!(severities("{name: w}, scopes: [billnig]", Extent::Partial), [Severity::Error]);

    let declared =
        "{name: w, annotations: {outrigger.dev/defined-elsewhere: ship}}, scopes: [ship]";
    assert_eq!(severities(declared, Extent::Whole), []);
}

#[test]
fn what_is_in_force_is_told() {
    let rules = with("", "", Extent::Whole, |system| system.in_force());
    let rules: Vec<_> =
        rules.iter().map(|it| format!("{} {}: {}", it.area, it.subject, it.rule)).collect();
    for expected in [
        "calls billing: shop (default, public) may not call anything",
        "calls billing: open: every other app may call its methods",
        "routes site: /... to shop: open",
        "routes site: /admin/... to billing: needs an API key",
        "secrets shop: of vault it may read everything but signing",
        "state orders-db: not encrypted",
        "topics events: every other app may publish to every topic but refunds",
    ] {
        assert!(rules.iter().any(|rule| rule == expected), "{expected} in {rules:#?}");
    }
}
