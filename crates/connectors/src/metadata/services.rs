//! The keys of the connectors that speak HTTP: the HTTP binding, Vault and Kubernetes.

use super::{Table, no_effect, used};
use outrigger_resources::MetadataKey;

pub(super) const TABLES: &[Table] = &[
    Table { title: "The HTTP binding", types: "bindings.http", keys: HTTP },
    Table { title: "Vault", types: "secretstores.hashicorp.vault", keys: VAULT },
    Table {
        title: "Kubernetes secrets",
        types: "secretstores.kubernetes",
        keys: &[
            used("kubeconfigPath", "a file that names the cluster"),
            used("defaultNamespace", "the namespace of requests that name none"),
        ],
    },
];

const HTTP: &[MetadataKey] = &[
    used("url", "the service"),
    used("securityToken securityTokenHeader", "a header for every request"),
    used("responseTimeout maxResponseBodySize", "the limits of an answer"),
    used("errorIfNot2XX", "whether other statuses are errors; `true`"),
    used(
        "mtlsRootCA mtlsClientCert mtlsClientKey",
        "the authority, and the client's certificate and key",
    ),
    no_effect("mtlsRenegotiation", "this build does not renegotiate TLS")
        .unless("RenegotiateNever"),
];

const VAULT: &[MetadataKey] = &[
    used("vaultAddr", "the server or its agent"),
    used("vaultToken vaultTokenMountPath", "the token, or a file that holds it"),
    used("enginePath", "where the KV engine is mounted; `secret`"),
    used("vaultKVPrefix vaultKVUsePrefix", "the folder of the secrets; `dapr`"),
    used("vaultValueType", "`map` (the default) or `text`"),
    used("caPem caCert caPath", "the authority: PEM text, a file or a folder"),
    used(
        "tlsServerName skipVerify",
        "the name in the server's certificate, and whether any certificate is accepted",
    ),
];
