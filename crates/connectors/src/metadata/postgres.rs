//! The keys of the PostgreSQL components.

use super::{AWS_LOGIN, AZURE_LOGIN, Table, no_effect, refused, used};
use outrigger_resources::MetadataKey;

pub(super) const TABLES: &[Table] = &[
    Table {
        title: "PostgreSQL",
        types: "state.postgresql state.postgres configuration.postgresql configuration.postgres bindings.postgresql \
                bindings.postgres",
        keys: CONNECTION,
    },
    Table {
        title: "State in PostgreSQL, version 1",
        types: "state.postgresql/v1 state.postgres/v1",
        keys: &[
            used("tableName", "the table; `state`"),
            METADATA_TABLE,
            CLEANUP,
            no_effect("tablePrefix", "version v1 has tableName"),
        ],
    },
    Table {
        title: "State in PostgreSQL, version 2",
        types: "state.postgresql/v2 state.postgres/v2",
        keys: &[
            used("tablePrefix", "what stands before the table's name `state`"),
            METADATA_TABLE,
            CLEANUP,
            no_effect("tableName", "version v2 has tablePrefix"),
        ],
    },
    Table {
        title: "Configuration in PostgreSQL",
        types: "configuration.postgresql configuration.postgres",
        keys: &[
            used("table", "the table"),
            used(
                "notifyChannel pgNotifyChannel",
                "the channel on which a trigger announces changes",
            ),
        ],
    },
    Table {
        title: "The PostgreSQL binding",
        types: "bindings.postgresql bindings.postgres",
        keys: &[
            used("outboxTable", "a table whose rows are published as events"),
            used("outboxPubsub outboxTopic", "the broker and the topic of rows that name none"),
        ],
    },
];

const METADATA_TABLE: MetadataKey =
    used("metadataTableName", "the table with the version of the layout; `dapr_metadata`");
const CLEANUP: MetadataKey =
    used("cleanupInterval cleanupIntervalInSeconds", "how often expired rows are deleted");

const CONNECTION: &[MetadataKey] = &[
    used("connectionString url", "a URL, or a list of `key=value`"),
    used(
        "host hostaddr port database user password sslRootCert",
        "each replaces its part of the connection string",
    ),
    used("timeout timeoutInSeconds", "the time for a statement; 20s"),
    used("maxConns", "the size of the pool; 8"),
    used(
        "connectionMaxIdleTime connMaxIdleTime",
        "after which time an idle connection is closed; 30m",
    ),
    used(
        "queryExecMode",
        "anything but `cache_statement` keeps no prepared statements, for PgBouncer",
    ),
    refused("useAzureAD useAWSIAM", "this build signs in with a user and a password"),
    AZURE_LOGIN,
    AWS_LOGIN,
];
