//! What the metadata API says about workflows.

use crate::workflows::Workflows;
use outrigger_proto::runtime::v1 as pb;
use outrigger_server::Host;

pub(crate) fn add(host: &Host, metadata: &mut pb::GetMetadataResponse) {
    let components = host.components.load();
    let names = components.workflow_access.iter().map(|policy| policy.head.name.clone());
    metadata.workflow_access_policies =
        names.map(|name| pb::MetadataWorkflowAccessPolicy { name }).collect();
    let Some(workflows) = Workflows::of(host) else { return };
    let count = |count: usize| i32::try_from(count).unwrap_or(i32::MAX);
    let connected_workers = count(workflows.workers());
    metadata.workflows = Some(pb::MetadataWorkflows { connected_workers });
    if connected_workers == 0 {
        return;
    }

    // Dapr runs workflows as actors of these types, and clients wait for them to be listed. Retention needs no worker here.
    let load = workflows.hub().workers.load();
    let namespace = host.name().namespace();
    for (kind, active) in
        [("workflow", load.instances), ("activity", load.activities), ("retentioner", 0)]
    {
        let r#type = format!("dapr.internal.{namespace}.{}.{kind}", host.app_id);
        metadata.active_actors_count.push(pb::ActiveActorsCount { r#type, count: count(active) });
    }
}
