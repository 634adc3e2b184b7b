//! What an instance waits for, as JSON.

use crate::clock::rfc3339;
use outrigger_kernel::Wall;
use outrigger_workflow::{Awaited, Wait};
use serde_json::{Value, json};

/// One entry of `waitsFor`. Members that do not apply are left out.
pub(super) fn wait(Wait { what, since_us }: Wait) -> Value {
    let time = |us: u64| (us < u64::MAX).then(|| rfc3339(Wall(us / 1_000)));
    let mut entry = match what {
        Awaited::Resume => json!({ "kind": "resume" }),
        Awaited::Turn => json!({ "kind": "turn" }),
        Awaited::Start(at) => json!({ "kind": "start", "until": time(at) }),
        Awaited::Timer(at) => json!({ "kind": "timer", "until": time(at) }),
        Awaited::Retry(at) => json!({ "kind": "retry", "until": time(at) }),
        Awaited::Event { name, until_us } => {
            json!({ "kind": "event", "name": name, "until": until_us.and_then(time) })
        }
        Awaited::Activity { name, app, attempt, is_running } => {
            let state = if is_running { "running" } else { "queued" };
            json!({ "kind": "activity", "name": name, "appID": app, "attempt": attempt, "state": state })
        }
        Awaited::Child { name, id, app } => {
            json!({ "kind": "child", "name": name, "instanceID": id, "appID": app })
        }
    };
    entry["since"] = time(since_us).into();
    entry.as_object_mut().into_iter().for_each(|members| members.retain(|_, it| !it.is_null()));
    entry
}
