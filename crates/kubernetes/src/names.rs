//! Labels, annotations, paths and ports. Running pods depend on them, so they cannot change between releases.

/// The label of a namespace that says whether Outrigger serves it: `true` or `false`.
pub const ENABLED_LABEL: &str = "outrigger.dev/enabled";
/// The label of a namespace whose apps get the default components, if it is `true`.
pub const DEFAULT_COMPONENTS_LABEL: &str = "outrigger.dev/default-components";
/// The label of a pod that has its app id. The annotation that asks for the id has the same name.
pub const APP_ID_LABEL: &str = "dapr.io/app-id";
/// The label of a pod whose sidecar the controller has injected, with the value `true`.
pub const INJECTED_LABEL: &str = "outrigger.dev/injected";
/// The label of an object that says which program maintains it.
pub const MANAGED_BY_LABEL: &str = "app.kubernetes.io/managed-by";
/// The controller's name in [`MANAGED_BY_LABEL`], in Events, and as a field manager.
pub const MANAGER: &str = "outrigger-controller";

/// The annotation of a pod that asks for a sidecar.
pub const ENABLED_ANNOTATION: &str = "dapr.io/enabled";
/// The annotation of a pod that lists the local volumes which the Cluster Autoscaler may discard.
pub const SAFE_TO_EVICT_ANNOTATION: &str =
    "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes";
/// The `MutatingWebhookConfiguration` whose presence means that Dapr is installed.
pub const DAPR_INJECTOR: &str = "dapr-sidecar-injector";
/// The sidecar's container. It has Dapr's name, so that commands and dashboards keep working.
pub const SIDECAR_CONTAINER: &str = "daprd";

/// The audience of the service account token with which a pod proves its identity.
pub const AUDIENCE: &str = "outrigger";
/// Where the controller serves the current value of `OUTRIGGER_STORE_ROOT`, which is public, as one line of JSON.
pub const STORE_ROOT_PATH: &str = "/store-root";
/// The volume that has the token.
pub const TOKEN_VOLUME: &str = "outrigger-token";
/// Where the sidecar finds the token, in the file `token`.
pub const TOKEN_DIR: &str = "/var/run/secrets/outrigger.dev";
/// A volume in memory that outlasts a restart of the sidecar's container.
pub const MEMORY_DIR: &str = "/var/run/outrigger";
/// The volume at the sidecar's `/tmp`.
pub const SCRATCH_VOLUME: &str = "outrigger-scratch";
/// The volume, and the `ConfigMap`, with the resources of a sidecar that does not use the controller.
pub const RESOURCES_VOLUME: &str = "outrigger-resources";

/// The sidecar's HTTP API.
pub const HTTP_PORT: u16 = 3500;
/// The sidecar's probes.
pub const HEALTH_PORT: u16 = 3501;
/// The sidecar's gRPC API, by default.
pub const GRPC_PORT: u16 = 50001;
/// Direct calls between sidecars, by default.
pub const DIRECT_PORT: u16 = 50002;
/// The metrics of a sidecar or the controller, by default.
pub const METRICS_PORT: u16 = 9090;

/// Whether an object or a key of a `ConfigMap` can have this name. Such a name is safe in a path and in a selector.
#[must_use]
pub fn is_name(name: &str) -> bool {
    const BYTES_MAX: usize = 253;
    (1..=BYTES_MAX).contains(&name.len())
        && !name.starts_with('.')
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}
