//! The actor that a released binary has left is whole.
//! `tests/released/actors/README.md` says what is stored and how the folder was made.

use super::unpack;
use crate::actors::host;
use anyhow::Result;
use outrigger_tests::Start;
use serde_json::json;

#[test]
fn the_state_and_the_reminder_of_an_actor_are_whole() -> Result<()> {
    let folder = unpack("actors/data")?;
    let (shop, app) = host(Start::sidecar("shop"), &folder.join("data"))?;
    assert_eq!(app.wait_for("/actors/Cart/7/method/remind/pay", 1)[0]["data"], json!({"sum": 12}));
    assert_eq!(shop.get("/v1.0/actors/Cart/7/reminders/pay")?.json()["period"], "@every 24h0m0s");
    assert_eq!(shop.post("/v1.0/actors/Cart/7/method/add", &json!(0))?.json(), 42);
    Ok(())
}
