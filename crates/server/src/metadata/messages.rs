//! The metadata of a runtime over HTTP. It is derived from the gRPC response field by field, because its names do not all
//! follow from those of that message. Empty parts are left out, as clients expect.

use outrigger_proto::runtime::v1 as pb;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The metadata of a runtime and its app.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct RuntimeMetadata {
    /// The app's id.
    pub id: String,
    /// The release of Dapr's API that is served.
    pub runtime_version: String,
    /// The features that the configuration switches on.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub enabled_features: Vec<String>,
    /// The components in use.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub components: Vec<ListedComponent>,
    /// The app's subscriptions.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub subscriptions: Vec<ListedSubscription>,
    /// The HTTP endpoints.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub http_endpoints: Vec<NamedResource>,
    /// The resiliency resources.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub resiliencies: Vec<NamedResource>,
    /// The access policies of workflows.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub workflow_access_policies: Vec<NamedResource>,
    /// Present if there is a store for workflows.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub workflows: Option<WorkflowWorkers>,
    /// The attributes that the app and the runtime have set.
    pub extended: BTreeMap<String, String>,
    /// How the app is reached.
    pub app_connection_properties: AppConnectionProperties,
    /// The active actors, by type.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub actors: Vec<ActorCount>,
    /// The state of actors.
    pub actor_runtime: ActorRuntime,
}

/// A component.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ListedComponent {
    /// Its name.
    pub name: String,
    /// Its type as written.
    pub r#type: String,
    /// Its version.
    pub version: String,
    /// What it can do, such as `ETAG`.
    pub capabilities: Vec<String>,
}

/// A subscription.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ListedSubscription {
    /// The broker.
    pub pubsubname: String,
    /// The topic.
    pub topic: String,
    /// Its routes.
    pub rules: Vec<RoutingRule>,
    /// Empty if it has none.
    pub dead_letter_topic: String,
    /// `DECLARATIVE`, `PROGRAMMATIC` or `STREAMING`.
    pub r#type: String,
    /// Its settings.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub metadata: BTreeMap<String, String>,
}

/// A route of a subscription.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct RoutingRule {
    /// Its condition; empty for the default route.
    pub r#match: String,
    /// The app's path.
    pub path: String,
}

/// A resource.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct NamedResource {
    /// Its name.
    pub name: String,
}

/// The workers of the app's workflows.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct WorkflowWorkers {
    /// Their number.
    pub connected_workers: i32,
}

/// How an app is reached.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct AppConnectionProperties {
    /// Its protocol.
    pub protocol: String,
    /// Its address.
    pub channel_address: String,
    /// Its port.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub port: Option<i32>,
    /// The limit on concurrent calls.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_concurrency: Option<i32>,
    /// Its health check.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub health: Option<AppHealthProperties>,
}

/// The health check of an app.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct AppHealthProperties {
    /// The path that is probed.
    pub health_check_path: String,
    /// The time between probes.
    pub health_probe_interval: String,
    /// The timeout of a probe.
    pub health_probe_timeout: String,
    /// The number of failures in a row after which the app is unhealthy.
    pub health_threshold: i32,
}

/// The state of actors.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ActorRuntime {
    /// `RUNNING`; `INITIALIZING` while the app's types are not known or not hosted; `DISABLED` without a store.
    pub runtime_status: String,
    /// The active actors, by type.
    pub active_actors: Vec<ActorCount>,
    /// Whether it is running.
    pub host_ready: bool,
    /// `placement: connected` while it is running.
    pub placement: String,
}

/// The active actors of a type.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ActorCount {
    /// The type.
    pub r#type: String,
    /// How many there are at this runtime.
    pub count: i32,
}

impl From<pb::GetMetadataResponse> for RuntimeMetadata {
    fn from(all: pb::GetMetadataResponse) -> Self {
        let actors = all.actor_runtime.unwrap_or_default();
        let count =
            |item: pb::ActiveActorsCount| ActorCount { r#type: item.r#type, count: item.count };
        let component = |item: pb::RegisteredComponents| ListedComponent {
            name: item.name,
            r#type: item.r#type,
            version: item.version,
            capabilities: item.capabilities,
        };

        let named = |name| NamedResource { name };
        Self {
            id: all.id,
            runtime_version: all.runtime_version,
            enabled_features: all.enabled_features,
            components: all.registered_components.into_iter().map(component).collect(),
            subscriptions: all.subscriptions.into_iter().map(subscription).collect(),
            http_endpoints: all.http_endpoints.into_iter().map(|item| named(item.name)).collect(),
            resiliencies: all.resiliencies.into_iter().map(|item| named(item.name)).collect(),
            workflow_access_policies: all
                .workflow_access_policies
                .into_iter()
                .map(|item| named(item.name))
                .collect(),
            workflows: all
                .workflows
                .map(|workers| WorkflowWorkers { connected_workers: workers.connected_workers }),
            extended: all.extended_metadata,
            app_connection_properties: all
                .app_connection_properties
                .map(connection)
                .unwrap_or_default(),
            actors: all.active_actors_count.into_iter().map(count).collect(),
            actor_runtime: ActorRuntime {
                runtime_status: actors.runtime_status().as_str_name().to_owned(),
                active_actors: actors.active_actors.into_iter().map(count).collect(),
                host_ready: actors.host_ready,
                placement: actors.placement,
            },
        }
    }
}

fn subscription(one: pb::PubsubSubscription) -> ListedSubscription {
    let rule =
        |rule: pb::PubsubSubscriptionRule| RoutingRule { r#match: rule.r#match, path: rule.path };
    ListedSubscription {
        r#type: one.r#type().as_str_name().to_owned(),
        pubsubname: one.pubsub_name,
        topic: one.topic,
        rules: one.rules.unwrap_or_default().rules.into_iter().map(rule).collect(),
        dead_letter_topic: one.dead_letter_topic,
        metadata: one.metadata,
    }
}

fn connection(app: pb::AppConnectionProperties) -> AppConnectionProperties {
    AppConnectionProperties {
        protocol: app.protocol,
        channel_address: app.channel_address,
        port: Some(app.port).filter(|port| *port != 0),
        max_concurrency: Some(app.max_concurrency).filter(|max| *max != 0),
        health: app.health.map(|health| AppHealthProperties {
            health_check_path: health.health_check_path,
            health_probe_interval: health.health_probe_interval,
            health_probe_timeout: health.health_probe_timeout,
            health_threshold: health.health_threshold,
        }),
    }
}
