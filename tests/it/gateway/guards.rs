//! Ways around a policy: another protocol, another method, or another name for a header.

use super::*;

/// Whether a request with the content type of gRPC gets through to `app`.
fn reaches(app: &App, port: u16, path: &str) -> Result<bool> {
    let before = app.bodies(path).len();
    http::send(port, "POST", path, &[("content-type", "application/grpc")], b"")?;
    Ok(app.bodies(path).len() > before)
}

#[test]
fn the_content_type_of_grpc_excuses_no_other_spelling() -> Result<()> {
    let app = App::start(echo)?;
    let routes = guarded("admin", "{apiKey: {}}") + &route("all", &[TO_SHOP]);
    let (_gateway, port) = in_front_of(&app, &routes)?;
    assert!(reaches(&app, port, "/Orders/list")?);
    assert!(!reaches(&app, port, "/Admin/list")?);
    Ok(())
}

#[test]
fn a_grpc_call_is_refused_only_if_its_json_path_is_guarded() -> Result<()> {
    let app = App::start(echo)?;
    let all = guarded("all", AS_JSON).replace("value: /all", "value: /");
    let elsewhere = all.clone() + &guarded_by("admin", &["{apiKey: {}}", AS_JSON]);
    let (_open, port) = in_front_of(&app, &elsewhere)?;
    assert!(reaches(&app, port, "/test.Echo/Say")?);
    let routes = all + &guarded_by("words", &["{apiKey: {}}", AS_JSON]);
    let (_guarded, port) = in_front_of(&app, &routes)?;
    assert!(!reaches(&app, port, "/test.Echo/Say")?);
    assert!(!reaches(&app, port, "/test.echo/say/")?);
    assert!(reaches(&app, port, "/test.Other/Get")?);
    assert!(reaches(&app, port, "/grpc.health.v1.Health/Check")?);
    for policies in [&[][..], &["{addresses: {deny: [192.0.2.0/24]}}"]] {
        let plain = guarded_by("all", policies).replace("value: /all", "value: /");
        let routes = plain + &guarded_by("words", &["{apiKey: {}}", AS_JSON]);
        let (_beside, port) = in_front_of(&app, &routes)?;
        assert!(!reaches(&app, port, "/test.Echo/Say")?);
        assert!(reaches(&app, port, "/test.Other/Get")?);
    }
    Ok(())
}

#[test]
fn metadata_brings_back_no_header_that_the_gateway_removes() -> Result<()> {
    const NAMES: [&str; 4] = ["x-groups", "client-cert", "x-internal", "x-colour"];
    let service = App::start(|_| Reply::status(200))?;
    let app = App::start(|request| {
        let seen: Vec<_> = NAMES.into_iter().filter(|it| request.header(it).is_some()).collect();
        Reply::status(200).with("grpc-status", "5").with("seen", &seen.join(" "))
    })?;
    let login = format!(
        "{{externalAuth: {{url: 'http://127.0.0.1:{}/', responseHeaders: [x-groups]}}}}",
        service.port
    );
    let routes = guarded_by("words", &[&login, AS_JSON]).replace(
        "filters: [",
        "filters: [{type: RequestHeaderModifier, requestHeaderModifier: {remove: [x-internal]}}, ",
    );
    let (_gateway, port) = in_front_of(&app, &routes)?;
    let names = NAMES.map(|it| format!("grpc-metadata-{it}"));
    let headers = names.each_ref().map(|it| (it.as_str(), "1"));
    let response = http::send(port, "GET", "/words/a", &headers, b"")?;
    assert_eq!(response.header("grpc-metadata-seen"), Some("x-colour"));
    Ok(())
}

#[test]
fn an_open_rule_that_takes_only_deletes_past_a_guard_is_reported() -> Result<()> {
    let app = App::start(echo)?;
    let rule = format!(
        "matches: [{{method: DELETE, path: {{type: RegularExpression, value: '/.*'}}}}], {TO_SHOP}"
    );
    let routes = guarded("admin", "{apiKey: {}}") + &route("deletes", &[&rule]);
    let (gateway, _) = in_front_of(&app, &routes)?;
    eventually("the warning", || gateway.log().contains("without the policy admin").then_some(()));
    Ok(())
}
