//! Dapr's settings and Consul's variables: defaults, precedence and mistakes.

use super::read;
use crate::{
    agent::quote,
    credentials::CredentialsCache,
    settings::client::{Token, secret},
};
use outrigger_kernel::Mono;
use serde_json::json;
use std::time::Duration;

#[test]
fn the_address_comes_from_the_setting_or_the_variables() {
    let ssl = ("CONSUL_HTTP_SSL", "true");
    let address = ("CONSUL_HTTP_ADDR", "b:2");
    for (client, variables, expected) in [
        (json!({}), vec![], "http://127.0.0.1:8500"),
        (json!({}), vec![address, ssl], "https://b:2"),
        (json!({ "Address": "a:1", "scheme": "http" }), vec![address, ssl], "http://a:1"),
        (
            json!({ "address": "http://a:1/consul/", "scheme": "https" }),
            vec![],
            "https://a:1/consul",
        ),
        (json!({ "address": "https://[::1]:1" }), vec![], "https://[::1]:1"),
    ] {
        let settings = read(json!({ "client": client }), &variables).unwrap();
        assert_eq!(settings.client.base.as_str(), expected);
    }
}

#[test]
fn a_token_of_the_settings_comes_before_one_of_the_variables() {
    let value = ("CONSUL_HTTP_TOKEN", "variable");
    let file = ("CONSUL_HTTP_TOKEN_FILE", "variable-file");
    for (client, variables, expected) in [
        (json!({ "token": "own", "tokenFile": "own-file" }), vec![value, file], "own-file"),
        (json!({ "token": "own" }), vec![value, file], "own"),
        (json!({ "token": "" }), vec![value, file], "variable-file"),
        (json!({}), vec![value], "variable"),
    ] {
        let settings = read(json!({ "client": client }), &variables).unwrap();
        let token = match settings.client.token.unwrap() {
            Token::Value(value) => value.to_str().unwrap().to_owned(),
            Token::File(path) => path.display().to_string(),
        };
        assert_eq!(token, expected);
    }
}

#[test]
fn a_token_file_may_change() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("token");
    let client = read(json!({ "client": { "tokenFile": file } }), &[]).unwrap().client;
    let cache = CredentialsCache::default();
    let at = |seconds| cache.get(&client, Mono(0).plus(Duration::from_secs(seconds)));

    assert!(at(0).unwrap_err().to_string().contains("token"));
    std::fs::write(&file, "\n").unwrap();
    assert!(at(0).unwrap_err().to_string().contains("only line"));
    std::fs::write(&file, "first\n").unwrap();
    assert_eq!(at(0).unwrap().token.unwrap(), "first");
    std::fs::write(&file, "second").unwrap();
    assert_eq!(at(6).unwrap().token.unwrap(), "second");
}

#[test]
fn no_message_has_a_secret() {
    let given = json!({
        "client": { "token": "hunter2", "httpAuth": { "username": "ann", "password": "hunter2" } },
        "queryOptions": { "token": "hunter2" },
    });
    let mut shown = format!("{:?}", read(given, &[]).unwrap());
    for client in [json!({ "token": "hunter2\nx" }), json!({ "address": "ftp://ann:hunter2@a" })] {
        shown += &read(json!({ "client": client }), &[]).unwrap_err().to_string();
    }
    shown += &quote(b"token hunter2 is unknown", secret("hunter2").as_ref());
    assert!(!shown.contains("hunter2") && !shown.contains("Basic"), "{shown}");
}

#[test]
fn query_options_become_parameters() {
    let given = json!({
        "useCache": "true",
        "client": { "datacenter": "dc1", "waitTime": 30_000_000_000_u64 },
        "queryOptions": {
            "filter": "Service.Meta.v == \"a&b\"",
            "nodeMeta": { "rack": 1 },
            "allowStale": true,
            "maxAge": "1m",
            "namespace": "a", "partition": "a", "waitIndex": 1, "waitHash": "a",
            "near": "_agent", "relayFactor": 1, "localOnly": true, "connect": true,
        },
    });
    let settings = read(given, &[]).unwrap();
    let filter = "filter=Service.Meta.v%20%3D%3D%20%22a%26b%22";
    assert_eq!(settings.query.parameters, ["dc=dc1", filter, "node-meta=rack:1", "stale"]);
    assert_eq!(settings.query.cache_control, ["max-age=60"]);
    assert_eq!(settings.query.wait, Some(Duration::from_secs(30)));
    assert!(!settings.query.uses_agent_cache);
    assert_eq!(settings.ignored.len(), 8, "Dapr's other fields are accepted");

    let defaults = read(json!({}), &[]).unwrap();
    assert!(defaults.query.uses_agent_cache);
    assert!(defaults.query.wait.is_none() && defaults.service.is_none());
}

#[test]
fn mistakes_are_refused_with_their_place() {
    for (given, reason) in [
        (json!({ "queryOptions": { "fliter": "a" } }), "queryOptions.fliter; did you mean filter"),
        (json!({ "client": { "tlsConfg": {} } }), "did you mean tlsConfig"),
        (json!({ "selfRegister": true, "checks": [{ "intervall": "1s" }] }), "checks[].intervall"),
        (json!({ "selfRegister": "maybe" }), "selfRegister must be true or false"),
        (json!({ "selfRegister": true, "meta": { "v": 1.10 } }), "in quotes"),
        (json!({ "client": "a:1" }), "client must be a mapping"),
        (json!({ "client": { "address": "unix:///a.sock" } }), "Unix sockets"),
        (json!({ "client": { "scheme": "tls" } }), "client.scheme"),
        (json!({ "client": { "tlsConfig": { "certFile": "a" } } }), "together with keyFile"),
        (json!({ "queryOptions": { "allowStale": true, "requireConsistent": true } }), "combined"),
        (json!({ "advancedRegistration": {} }), "advancedRegistration.name"),
        (json!({ "advancedRegistration": { "name": "a", "port": "http" } }), "be a port"),
    ] {
        let refusal = read(given, &[]).unwrap_err().to_string();
        assert!(refusal.contains(reason), "{refusal}");
    }
}
