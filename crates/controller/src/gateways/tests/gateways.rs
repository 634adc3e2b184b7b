//! Classes, Gateways, their listeners and their objects.

use super::*;
use base64::{Engine, engine::general_purpose::STANDARD};

const OBJECTS: &str = "edge/main-outrigger";
const SECURE: &str = "{name: secure, port: 443, protocol: HTTPS, tls: {certificateRefs: [{name: site, namespace: shop}]}}";

fn status(scene: &Scene) -> &Value {
    &scene.get(GATEWAY, "edge/main")["status"]
}

/// Returns the certificate.
fn issue(scene: &mut Scene) -> String {
    let made = rcgen::generate_simple_self_signed(["shop.test".to_owned()]).unwrap();
    let data = json!({"tls.crt": STANDARD.encode(made.cert.pem()), "tls.key": STANDARD.encode(made.signing_key.serialize_pem())});
    scene.put(SECRET, "shop/site", &format!("data: {data}"));
    made.cert.pem()
}

#[tokio::test]
async fn a_gateway_is_programmed_once_it_has_a_pod_and_an_address() {
    let mut scene = Scene::new();
    assert_eq!(summary(&scene.get(CLASS, "outrigger")["status"]), "Accepted");
    assert_eq!(summary(status(&scene)), "Accepted !Programmed:Pending");
    scene.put(DEPLOYMENT, OBJECTS, "status: {availableReplicas: 1}");
    assert_eq!(summary(status(&scene)), "Accepted !Programmed:AddressNotAssigned");

    scene.put(SERVICE, OBJECTS, "status: {loadBalancer: {ingress: [{hostname: lb.test}]}}");
    assert_eq!(summary(status(&scene)), "Accepted Programmed");
    assert_eq!(status(&scene)["addresses"], json!([{"type": "Hostname", "value": "lb.test"}]));
    scene.cluster.refusals.insert(
        outrigger_kernel::StorageName::new("edge", "main-outrigger"),
        "pod a: no".to_owned(),
    );
    scene.settle();
    assert_eq!(summary(status(&scene)), "Accepted !Programmed:Invalid");
}

#[tokio::test]
async fn objects_follow_the_gateway_and_keep_what_others_have_added() {
    let mut scene = Scene::new();
    let template = scene.get(DEPLOYMENT, OBJECTS)["spec"]["template"].clone();
    scene.put(DEPLOYMENT, OBJECTS, "spec: {replicas: 7}, metadata: {labels: {theirs: kept}}");
    scene.put(GATEWAY, "edge/main", "spec: {infrastructure: {labels: {team: tea}}}");
    assert_eq!(scene.get(SERVICE, OBJECTS)["metadata"]["labels"]["team"], "tea");

    scene.put(GATEWAY, "edge/main", "spec: {infrastructure: null}");
    scene.listeners(&["{name: other, port: 81, protocol: HTTP}"]);
    let deployment = scene.get(DEPLOYMENT, OBJECTS);
    assert_eq!(deployment["spec"]["template"], template);
    assert_eq!(deployment["spec"]["replicas"], 7);
    assert_eq!(deployment["metadata"]["labels"]["theirs"], "kept");
    assert_eq!(
        scene.get(SERVICE, OBJECTS)["spec"]["ports"],
        json!([{"name": "port-81", "port": 81, "targetPort": 81}])
    );

    scene.delete(CLASS, "outrigger");
    assert_eq!(scene.get(DEPLOYMENT, OBJECTS)["spec"]["replicas"], 7);
    scene.put(CLASS, "other", "spec: {controllerName: other.test/gateway}");
    scene.put(GATEWAY, "edge/main", "spec: {gatewayClassName: other}, status: null");
    assert!(scene.get(DEPLOYMENT, OBJECTS).is_null() && scene.plan.files.is_empty());
    assert!(status(&scene).is_null() && scene.get(CLASS, "other")["status"].is_null());
}

#[tokio::test]
async fn the_object_of_a_stranger_is_left_alone() {
    let mut scene = Scene::new();
    scene.put(DEPLOYMENT, "shop/own-outrigger", "spec: {}");
    let before = scene.get(DEPLOYMENT, "shop/own-outrigger").clone();
    scene.put(
        GATEWAY,
        "shop/own",
        &format!("spec: {{gatewayClassName: outrigger, listeners: [{WEB}]}}"),
    );
    assert_eq!(
        summary(&scene.get(GATEWAY, "shop/own")["status"]),
        "Accepted !Programmed:NoResources"
    );
    assert_eq!(*scene.get(DEPLOYMENT, "shop/own-outrigger"), before);
    assert!(scene.get(SERVICE, "shop/own-outrigger").is_null());
    assert!(scene.plan.files.keys().all(|app| app.name().namespace() != "shop"));
}

#[tokio::test]
async fn an_invalid_gateway_keeps_its_last_good_version() {
    for (change, reason) in [
        ("spec: {addresses: [{value: 192.0.2.1}]}", "UnsupportedAddress"),
        ("spec: {allowedListeners: {namespaces: {from: All}}}", "Invalid"),
        ("spec: {tls: {frontend: {perPort: [{port: 444, tls: {validation: {}}}]}}}", "Invalid"),
        ("spec: {infrastructure: {labels: {dapr.io/app-id: bank}}}", "InvalidParameters"),
        (
            "metadata: {annotations: {outrigger.dev/service-type: null, outrigger.dev/servicetype: ClusterIP}}",
            "InvalidParameters",
        ),
        ("metadata: {annotations: {outrigger.dev/proxy-protocol: 'true'}}", "InvalidParameters"),
    ] {
        let mut scene = Scene::new();
        scene.put(
            GATEWAY,
            "edge/main",
            "metadata: {annotations: {outrigger.dev/service-type: ClusterIP}}",
        );
        scene.put(GATEWAY, "edge/main", change);
        scene.route("edge/all", TO_WEB);
        assert_eq!(summary(status(&scene)), format!("!Accepted:{reason} !Programmed:Invalid"));
        assert_eq!(scene.get(SERVICE, OBJECTS)["spec"]["type"], "ClusterIP");
        assert_eq!(scene.ask("http://a/"), WEB_URL, "{change}");
    }
}

#[tokio::test]
async fn an_invalid_listener_costs_no_other() {
    let mut scene = Scene::new();
    scene.route("edge/all", TO_WEB);
    for (listener, expected) in [
        ("{name: x, port: 53, protocol: UDP}", "!Accepted:UnsupportedProtocol"),
        ("{name: x, port: 9090, protocol: HTTP}", "!Accepted:PortUnavailable"),
        (
            "{name: x, port: 81, protocol: HTTP}, {name: z, port: 81, protocol: HTTPS}",
            "Conflicted:ProtocolConflict",
        ),
        (
            "{name: x, port: 81, protocol: HTTP, allowedRoutes: {kinds: [{kind: TCPRoute}]}}",
            "!ResolvedRefs:InvalidRouteKinds",
        ),
        ("{name: x, port: 443, protocol: HTTPS}", "!Accepted:UnsupportedValue"),
        (
            "{name: x, port: 443, protocol: HTTPS, tls: {options: {outrigger.dev/acme: nobody}}}",
            "!Accepted:UnsupportedValue",
        ),
        (
            "{name: x, port: 443, protocol: HTTPS, tls: {certificateRefs: [{name: ../x}]}}",
            "!ResolvedRefs:InvalidCertificateRef",
        ),
    ] {
        scene.listeners(&[listener, WEB]);
        let found = summary(&status(&scene)["listeners"][0]);
        assert!(found.contains(expected), "{listener}: {found}");
        assert_eq!(
            status(&scene)["listeners"][items(&status(&scene)["listeners"]).len() - 1]["attachedRoutes"],
            1
        );
        assert_eq!(scene.ask("http://a:80/"), WEB_URL);
    }
}

#[tokio::test]
async fn a_certificate_outlasts_a_broken_secret_but_not_its_grant() {
    let mut scene = Scene::new();
    scene.listeners(&[SECURE]);
    let certificate = issue(&mut scene);
    assert_eq!(
        summary(&status(&scene)["listeners"][0]),
        "Accepted !ResolvedRefs:RefNotPermitted !Programmed:Invalid"
    );
    assert!(scene.plan.referred.is_empty() && scene.files().is_empty());

    scene.grant(GATEWAY, "edge", SECRET, "shop/site");
    assert!(scene.has_file_with(&certificate));
    scene.put(SECRET, "shop/site", "data: {tls.key: YnJva2Vu}");
    assert!(
        summary(&status(&scene)["listeners"][0]).contains("!ResolvedRefs:InvalidCertificateRef")
    );
    assert!(scene.has_file_with(&certificate) && !scene.has_file_with("broken"));
    scene.delete(GRANT, "shop/site");
    assert!(scene.cluster.in_namespace(SECRET, "system").is_empty());
    assert!(scene.files().is_empty());
}

#[tokio::test]
async fn there_is_no_way_around_client_certificates() {
    let mut scene = Scene::new();
    let certificate = issue(&mut scene);
    scene.grant(GATEWAY, "edge", SECRET, "shop/site");
    scene.listeners(&[SECURE, WEB]);
    scene.route("edge/all", TO_WEB);
    scene.put(
        GATEWAY,
        "edge/main",
        "spec: {tls: {frontend: {default: {validation: {caCertificateRefs: [{name: partners}]}}}}}",
    );
    assert_eq!([scene.ask("https://a:443/"), scene.ask("http://a:80/")], ["no listener", "404"]);

    scene.put(CONFIG_MAP, "edge/partners", &format!("data: {}", json!({"ca.crt": certificate})));
    assert_eq!([scene.ask("https://a:443/"), scene.ask("http://a:80/")], [WEB_URL, "404"]);
    let documents = crate::gateways::compiler::parse("".as_ref(), scene.files()).unwrap();
    assert!(documents[0].gateway_options().listeners[1].client_validation.is_some());
}
