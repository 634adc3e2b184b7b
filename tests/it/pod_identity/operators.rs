//! Who may use the admin routes of a pod's sidecar.

use super::{Store, root};
use anyhow::{Result, ensure};
use outrigger_tests::{cluster::SECRET, orders::outrigger};

#[test]
fn admin_routes_are_for_the_operators_of_the_namespace() -> Result<()> {
    const OPERATOR: &str = "outrigger-admin:default:ops";
    let store = Store::of(1)?;
    let pod = store.pod("default", "shop")?.ready()?;
    let audit = |token: &str| {
        pod.send("GET", "/v1.0-alpha1/console/audit", &[("outrigger-admin-token", token)], b"")
    };
    for (token, status) in [
        ("", 403),
        ("nonsense", 403),
        ("api:default:shop", 403),
        ("api:live:ops", 403),
        ("outrigger:default:ops", 403),
        ("api:default:ops", 200),
        (OPERATOR, 200),
    ] {
        let response = audit(token)?;
        ensure!(response.status == status, "{token}: {}", response.text());
    }
    let command = format!("console token me --dapr-http-port {}", pod.ports.http);
    ensure!(outrigger(&command, &[]).is_err());
    outrigger(&command, &[("OUTRIGGER_ADMIN_TOKEN", OPERATOR.to_owned())])?;
    ensure!(audit(OPERATOR)?.text().contains("system:serviceaccount:default:ops"));

    store.api.set_down(true);
    ensure!(audit(OPERATOR)?.status == 403);
    let in_container = [
        ("OUTRIGGER_STORE_ROOT", root(SECRET)?),
        ("OUTRIGGER_DATA_DIR", pod.data.display().to_string()),
    ];
    outrigger(&command, &in_container)?;
    Ok(())
}
