//! The help page of every error code of the binary: cause and remedy. Shown by `outrigger explain` and in the reference.

use outrigger_resources::codes::{self, Code};

/// All pages in the order of their codes: the binary's and those of the resource reader.
pub(crate) fn all() -> Vec<Code> {
    let mut pages: Vec<Code> =
        codes::ALL.iter().map(|code| **code).chain(OURS.iter().copied()).collect();
    pages.sort_by_key(|page| page.id);
    pages
}

const fn page(
    id: &'static str,
    title: &'static str,
    cause: &'static str,
    remedy: &'static str,
) -> Code {
    Code { id, title, cause, remedy }
}

const OURS: &[Code] = &[
    page(
        "OUTR-0001",
        "a setting has a wrong value",
        "A flag, a variable or a file gives a value that the setting cannot have: letters in a port, an unknown word, an app id with a space.",
        "The message names who set it and what was expected. `outrigger config` shows every setting with its origin.",
    ),
    page(
        "OUTR-0002",
        "no such setting",
        "A file or an OUTRIGGER__... variable names a setting that does not exist; often a typing error.",
        "`outrigger config` lists all keys and variables.",
    ),
    page(
        "OUTR-0003",
        "the settings file cannot be used",
        "The file does not exist, cannot be read, is not YAML, or holds a secret.",
        "Correct the place named, or pass another file with --settings. Secrets belong in environment variables.",
    ),
    page(
        "OUTR-0004",
        "port in use",
        "Another process listens on the port. The message names the process if the system reports it.",
        "Choose another port with the flag named (0 takes any free one), or stop that process.",
    ),
    page(
        "OUTR-0005",
        "cannot listen",
        "The address is not of this machine, the port needs privileges, or a socket folder cannot be written.",
        "Listen on 127.0.0.1 or an address that `ip addr` shows, on a port from 1024 up.",
    ),
    page(
        "OUTR-0006",
        "data folder cannot be shared",
        "Runtimes of one user share a data folder: the first one holds it and serves the others. Here the one that holds it does not answer (it is stopped, hangs, or is of an older version that does not share), speaks another version of the sharing protocol, or runs as another user.",
        "Resume that process, or end it: the next runtime takes over by itself. `outrigger list` shows who uses which folder. Or use another folder with --data-dir, or none with --ephemeral.",
    ),
    page(
        "OUTR-0007",
        "data folder of a newer version",
        "A newer Outrigger has written the folder in a format this one does not know.",
        "Use that version or a later one; nothing was changed. Or start with another folder.",
    ),
    page(
        "OUTR-0008",
        "data folder cannot be written",
        "The folder or its file system is read-only, or belongs to another user.",
        "Correct its permissions, or choose another folder with --data-dir.",
    ),
    page(
        "OUTR-0009",
        "disk full",
        "The disk with the data folder has no room left.",
        "Make room, or move the folder to a larger disk and name it with --data-dir. Nothing acknowledged was lost.",
    ),
    page(
        "OUTR-0010",
        "data damaged",
        "Stored data is not what was written: a failing disk, or another program changed it.",
        "Keep a copy of the folder, check the disk, restore a backup. The runtime does not guess.",
    ),
    page(
        "OUTR-0011",
        "no data folder",
        "The folder cannot be made or opened, or there is no home folder to put it in.",
        "Name a folder with --data-dir or OUTRIGGER_DATA_DIR, or keep nothing with --ephemeral.",
    ),
    page(
        "OUTR-0012",
        "component type not available",
        "A component has a type that this build cannot serve from the real system.",
        "If the message names a feature or the program outrigger-components, build or install it as the message says. Otherwise serve it from the embedded store with --components=embedded, choose a type that is served, or set ignoreErrors: true to go without it.",
    ),
    page(
        "OUTR-0013",
        "two components of one name",
        "Two resource documents that apply to the same app define a component of the same name.",
        "Rename one, remove one, or give them different scopes.",
    ),
    page(
        "OUTR-0014",
        "secret not found",
        "A component refers to a secret or a variable that cannot be read.",
        "Check the store, the name and the key in the message; auth.secretStore names the store, the environment is used without it.",
    ),
    page(
        "OUTR-0015",
        "component settings wrong",
        "A component's metadata lacks something its type needs, or has a value it cannot have.",
        "Correct the entry named.",
    ),
    page(
        "OUTR-0016",
        "resources with errors",
        "One or more resource files cannot be used. Each error has a code, a place and a remedy of its own.",
        "Correct them one by one; `outrigger explain` knows each code.",
    ),
    page(
        "OUTR-0017",
        "app could not be started",
        "The program or its folder does not exist or may not be run.",
        "Check the command after `--` or in the run file, and PATH. Shell syntax needs `sh -c '...'`.",
    ),
    page(
        "OUTR-0018",
        "app ended",
        "The app ended, and the runtime with it.",
        "See its last lines. With --restart it is started again after a pause.",
    ),
    page(
        "OUTR-0020",
        "no runtime answers",
        "A command found no runtime at the port it tried.",
        "Start one with `outrigger run`; `outrigger list` shows what runs; --dapr-http-port or --app-id choose one.",
    ),
    page(
        "OUTR-0021",
        "the runtime refused",
        "A runtime or an app answered with an error; its own code and message follow.",
        "See the reason given; the exit code says what kind it is.",
    ),
    page(
        "OUTR-0022",
        "not found",
        "The named item does not exist: an app that is not running, a key without a value, an unknown code.",
        "Check the name; `outrigger list` shows the apps.",
    ),
    page(
        "OUTR-0023",
        "out of time",
        "No answer came within the time allowed.",
        "Allow more with --timeout, or see what holds it up.",
    ),
    page(
        "OUTR-0024",
        "run file cannot be used",
        "The run file is missing, malformed, or asks for something impossible.",
        "Each error names file, line and column.",
    ),
    page(
        "OUTR-0025",
        "flags that have no effect",
        "Flags of one app were given together with a run file, which sets them for each app.",
        "Move them into the run file, or run the app alone.",
    ),
    page(
        "OUTR-0026",
        "trace export cannot start",
        "The address or headers of the trace collector cannot be used.",
        "Check OTEL_EXPORTER_OTLP_* or tracing.otel of the Configuration; without them no traces are exported.",
    ),
    page(
        "OUTR-0028",
        "subscription cannot start",
        "A subscription names a broker that is not there, or a rule that does not compile.",
        "Correct the place named; the others work.",
    ),
    page(
        "OUTR-0029",
        "the store has failed",
        "While the runtime ran, the disk refused to write or to flush: it is full, broken, or gone. Nothing can be acknowledged any more, so the runtime ends, with exit code 74. Everything acknowledged before is on the disk. Runtimes that share the folder take over if the disk lets them, else they end in the same way. So does a runtime whose store returns as an older copy of itself, and one that still uses the embedded store for a component that has moved to its external system.",
        "Check the disk (`dmesg`, `df`), make room, then start again. After the move of a component, start again with the same resource files as the other runtimes. Writes in flight at the failure may or may not have been applied: retry them with the same etag or id.",
    ),
    page(
        "OUTR-0030",
        "failed",
        "A command failed for a reason without a code of its own.",
        "See the reasons given.",
    ),
    page(
        "OUTR-0031",
        "backup, restore or verification failed",
        "A backup could not be taken or restored, or data failed verification: the folder or bucket cannot be reached, is full, belongs to another store, or is damaged; or the key does not fit. Or a restore into the data folder has not finished.",
        "See the reason given. An interrupted restore: run it again. A bucket needs the variables in docs/reference/backup.md, and an encrypted backup needs --key-file. A damaged backup: use another one, or an earlier revision of this one (`outrigger restore --revision`). Damaged data: stop the runtimes, keep a copy of the folder, restore the last backup.",
    ),
    page(
        "OUTR-0032",
        "name resolution cannot be used",
        "`spec.nameResolution` of the configuration names a component that this runtime does not have, or its settings are invalid. Or an app is to be registered with Consul, but other hosts could not reach it.",
        "See the reason given and docs/reference/name-resolution.md. Without `nameResolution`, apps of this machine are found; apps of other hosts are found by `static`, `structuredformat`, `dns`, `kubernetes` or `consul`.",
    ),
    page(
        "OUTR-0033",
        "an app has no identity",
        "The runtime was asked for identities (--enable-mtls, --ca, --identity-dir), and one of its apps got none: the authority does not answer or refuses, the join token was used or has expired, files are missing or do not fit together. On Kubernetes: the store has refused the pod, for the reason that is given.",
        "See the reason and its code (ERR_IDENTITY_...). On the authority's host, `outrigger ca token --app-id ID` makes a new token and `outrigger ca show` shows the roots.",
    ),
    page(
        "OUTR-0034",
        "the certificate authority cannot do that",
        "There is no authority in the data folder, its keys are encrypted with another key than the one in `identity.seal` (after a restore without it), or the root named is not one that can be retired.",
        "`outrigger ca init` makes an authority; `outrigger ca show` shows the one there is. Put the file `identity.seal` back that belonged to the data.",
    ),
    page(
        "OUTR-0035",
        "the lock has another holder",
        "Others hold the lock, or it was lost while a command ran under it: it was released by force, or the runtime did not answer for two thirds of its lifetime.",
        "`outrigger lock status STORE RESOURCE` shows who holds it and who waits; --wait waits for it; `outrigger lock release --force` takes it from its holder.",
    ),
    page(
        "OUTR-0036",
        "the store named with --store cannot be used",
        "For a store on another host: no runtime answers at the address, it does not serve other hosts, the join token was used or has expired, this host's certificate has expired, or its token is revoked or has expired (`outrigger host list` there). For PostgreSQL: the server does not answer or refuses, or a runtime of another host holds the database.",
        "On the host that has the data, start a runtime with --enable-mtls and --peer-listen-address; `outrigger ca token --store` there makes a token for --join-token here. A database that another host holds is used by way of that host, with --store outrigger://HOST:50002.",
    ),
    page(
        "OUTR-0037",
        "the node of a cluster cannot start",
        "Its port is taken, no node of the cluster answers or has the same secret, the cluster has no leader, several nodes of a new cluster have data, the leader does not reach the new node at its --cluster address, or the folder of a joining node has data of its own.",
        "Give --cluster an address that the other nodes reach, and a new token of `outrigger cluster token`. Join with an empty folder; `outrigger cluster rejoin` moves old data aside.",
    ),
    page(
        "OUTR-0038",
        "a cluster command failed",
        "The cluster has no leader, the change would leave it without a majority, or a node that must be stopped for the command is running.",
        "`outrigger cluster status` shows which nodes answer. Start those that do not; when most are lost for good, `outrigger cluster recover` creates a new cluster from a survivor.",
    ),
    page(
        "OUTR-0039",
        "a reload has to wait",
        "A changed component does not reach its system while the old one does, or the change would leave events of an outbox, pending writes or locks of sagas behind.",
        "The runtime's log names the component and what to do. The old resources stay in force, and the reload is tried again every few seconds.",
    ),
    page(
        "OUTR-0040",
        "a start would leave work behind",
        "Events of an outbox, pending writes of a cache or semantic locks wait under the name of a component that has been renamed, changed or removed. Or a saga has been renamed, and its trigger would skip or repeat events. Or a trigger has the consumer group of saga replies. Or a component is leaving the embedded store, and has waiting events, or a copy that is incomplete or out of date. Or the actors of a pod would get another store.",
        "Give the component's successor the entry adopts, as the message says, or start with the earlier files until the work is gone. For a saga, follow the steps under Renaming a saga in the manual. For a move from the embedded store, do as the message says. --allow-leftovers starts all the same.",
    ),
    page(
        "OUTR-0041",
        "the store's time is ahead",
        "The store has followed a clock that was ahead, and its time never runs backwards. Or this machine's clock is behind.",
        "Correct the clocks. If the store is still ahead, restore a new backup with --rewind-clock, as docs/operate/clocks.md describes.",
    ),
    page(
        "OUTR-0045",
        "the sidecar cannot be injected",
        "A document given to `outrigger k8s inject` is not a Kubernetes object, its pod is malformed, or a dapr.io annotation has a value that the sidecar would refuse.",
        "Correct the document at the line named, or the template of the pod that the controller has refused. docs/reference/kubernetes-injection.md lists the annotations.",
    ),
    page(
        "OUTR-0046",
        "an app of a test did not get ready",
        "It ended, it did not listen in time, or one of its ports is taken. An app without a port counts as ready when it has called the runtime.",
        "Read the app's output above the error. Keep the app in the foreground, raise --timeout, or replace it with --stub.",
    ),
    page(
        "OUTR-0047",
        "a simulation could not run",
        "The apps did not start, the scenario or the check failed without any fault, or the simulation was interrupted.",
        "Make the scenario and the check pass against `outrigger test-runtime` first. docs/concepts/simulate.md describes both.",
    ),
    page(
        "OUTR-0048",
        "a namespace cannot be used or changed that way",
        "Its runtimes are still running, its data may be that of other namespaces too, or it was deleted, restored or is being created. As a warning: two namespaces that were never created share the data of an app, or the names in an external system.",
        "Follow the message. `outrigger namespace list` shows the state of each, and docs/operate/namespaces.md explains them.",
    ),
    page(
        "OUTR-0049",
        "deleted data is not erased everywhere",
        "A node of the cluster is down or has too little free space, a long backup still reads the old files, or the store is in PostgreSQL.",
        "The request stays in force, and each node serves it as soon as it can. Run `outrigger compact` again to see that all have.",
    ),
    page(
        "OUTR-0058",
        "Kubernetes objects cannot be read",
        "`outrigger k8s check` has no kubeconfig, cannot reach the API server, lacks a permission, or was given a namespace that does not exist. As a warning, it names what was left unchecked.",
        "Try the same with `kubectl get`. docs/reference/kubernetes-check.md lists what the command reads.",
    ),
    page(
        "OUTR-0059",
        "a move from Dapr changes something",
        "After the move, an app would not find some of its data, work would stay with Dapr, or a call between namespaces would need a grant.",
        "Follow the message, and the steps in docs/operate/kubernetes-from-dapr.md.",
    ),
    page(
        "OUTR-0065",
        "a command under a lock hangs",
        "The health check of the command of `outrigger lock run` has not succeeded within --hang-timeout, or within --start-timeout after its start. The command was stopped.",
        "Read the command's output, and try the check by hand. If the command is only slow, raise the timeout.",
    ),
    page(
        "OUTR-0070",
        "a bug",
        "Something happened that should be impossible.",
        "Please report it with the lines above.",
    ),
];

#[cfg(test)]
mod tests {
    use super::all;

    #[test]
    fn every_code_once_with_cause_and_remedy() {
        let pages = all();
        for pair in pages.windows(2) {
            assert!(pair[0].id < pair[1].id, "{}", pair[1].id);
        }
        for page in pages {
            assert!(!page.cause.is_empty() && !page.remedy.is_empty(), "{}", page.id);
        }
    }
}
