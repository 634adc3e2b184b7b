//! Encrypted state in Redis and PostgreSQL, shared with Dapr's own components.

use crate::state::dapr;
use anyhow::{Result, anyhow, ensure};
use outrigger_tests::{
    Start,
    servers::{Postgres, Redis},
};
use serde_json::json;

const KEY: &str = "000102030405060708090a0b0c0d0e0f";
/// `{"paid":true}`, encrypted with [`KEY`] by Go's `crypto/cipher`.
const THEIRS: &str = "8+bKc0aFjgBlC/jiffdAt4DbQ4UWVLplDr7QwePfKVGclii4Oe+zPas=||key-1";

#[test]
fn encrypted_values_are_shared_with_dapr() -> Result<()> {
    let redis = Redis::shared()?.address();
    let (v1, v2) = (Postgres::shared()?.database()?.1, Postgres::shared()?.database()?.1);
    for (kind, setting, address, host) in [
        ("state.redis, version: v1", "redisHost", &redis, redis.clone()),
        ("state.postgresql, version: v1", "connectionString", &v1, format!("v1={v1}")),
        ("state.postgresql, version: v2", "connectionString", &v2, format!("v2={v2}")),
    ] {
        let component = |name: &str, more: &str| {
            format!(
                "apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata: {{name: {name}}}\n\
                 spec: {{type: {kind}, metadata: [{{name: {setting}, value: '{address}'}}, {more}]}}\n"
            )
        };
        let node = Start::sidecar("sealed")
            .environment("STATE_KEY", KEY)
            .resource("a.yaml", &component("a", "{name: primaryEncryptionKey, envRef: STATE_KEY}"))
            .resource("b.yaml", &component("raw", ""))
            .ready()?;
        let theirs = |words: &[&str]| dapr(&host, words).map_err(|why| anyhow!(why));
        node.post("/v1.0/state/a", &json!([{ "key": "ours", "value": { "card": 1 } }]))?;
        assert_eq!(node.get("/v1.0/state/a/ours")?.json(), json!({ "card": 1 }), "{kind}");
        let raw = node.get("/v1.0/state/raw/ours")?.text();
        ensure!(raw.ends_with("||STATE_KEY") && !raw.contains("card"), "{kind}: {raw}");
        assert_eq!(theirs(&["get", "sealed||ours"])?.lines().nth(1), Some(&*raw), "{kind}");
        theirs(&["set", "sealed||theirs", THEIRS])?;
        assert_eq!(node.get("/v1.0/state/a/theirs")?.json(), json!({ "paid": true }), "{kind}");
    }
    Ok(())
}
