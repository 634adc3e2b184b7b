//! The declarations of all protective settings. A new row is enforced, documented and tested without further code.

use super::{Empty, Form, RUN_FILE, RefusedKeys, Setting, items::Item};
use crate::mention::Noun;

/// Settings, and the kinds of documents or the types of components that have them.
pub(crate) struct Group {
    /// A type may begin or end with `*`.
    pub(crate) owners: &'static [&'static str],
    pub(crate) settings: &'static [Setting],
}

const APP: Item = Item::Name(Noun::App);
const TOPIC: Item = Item::Name(Noun::Topic);
const SECRET_NAME: Item = Item::Name(Noun::Secret);
const MIDDLEWARE: Item = Item::Name(Noun::MIDDLEWARE);

const SCOPES: Setting =
    list("scopes", APP, "[shop, billing]").mistaken_for(&["allowedApps", "appIds"]);

/// The fields of documents, by kind.
pub(crate) const FIELDS: &[Group] = &[
    // These give an app access to something. For the others, `[]` is a usual way to say that they hold for all apps.
    Group { owners: &["Component", "HTTPEndpoint"], settings: &[SCOPES.empty(Empty::Never)] },
    Group {
        owners: &[
            "Subscription",
            "Saga",
            "Workflow",
            "Gateway",
            "HTTPRoute",
            "GRPCRoute",
            "TCPRoute",
            "TLSRoute",
            "RoutePolicy",
            "Composition",
        ],
        settings: &[SCOPES],
    },
    Group { owners: &["Configuration"], settings: CONFIGURATION },
    Group { owners: &["WorkflowAccessPolicy"], settings: WORKFLOW_ACCESS },
    Group { owners: &["Resiliency"], settings: RESILIENCY },
    Group {
        owners: &["HTTPEndpoint"],
        settings: &[section("spec.clientTLS").tolerant().mistaken_for(&["tls"])],
    },
    Group { owners: &["HTTPRoute", "GRPCRoute"], settings: ROUTE },
    Group { owners: &["Gateway"], settings: CLIENT_CERTIFICATES },
    Group { owners: &["HTTPRoute"], settings: HTTP_MATCH },
    Group { owners: &["TCPRoute"], settings: &[PARENTS] },
    Group { owners: &["TLSRoute"], settings: &[PARENTS, HOSTNAMES] },
    Group { owners: &["RoutePolicy"], settings: ROUTE_POLICY },
    Group { owners: &[RUN_FILE], settings: RUN },
];

/// The metadata entries of components, by type.
pub(crate) const ENTRIES: &[Group] = &[
    Group {
        owners: &["state.*", "workflow.*"],
        settings: &[
            secret("primaryEncryptionKey").mistaken_for(&[
                "encryptionKey",
                "primaryKey",
                "encryptionPrimaryKey",
                "encryption",
                "encrypt",
            ]),
            secret("secondaryEncryptionKey").empty(Empty::Any),
        ],
    },
    Group { owners: &["state.replicated"], settings: &[secret("secret")] },
    Group { owners: &["pubsub.*"], settings: TOPIC_SCOPES },
    Group {
        owners: &["pubsub.*"],
        settings: &[text("topicLimits", "\"orders: maxEvents=100000\"").mistaken_for(&[
            "topicQuotas",
            "maxEvents",
            "whenFull",
        ])],
    },
    Group {
        owners: &["middleware.http.cel", "middleware.http.routerchecker"],
        settings: &[text("rule", "\"request.method == 'GET'\"")],
    },
    Group {
        owners: &["middleware.http.bearer"],
        settings: &[text("requireExpiry", "true").mistaken_for(&["requireExp"])],
    },
    Group {
        owners: &["middleware.http.ratelimit"],
        settings: &[text("maxRequestsPerSecond", "10").mistaken_for(&[
            "maxRequests",
            "rateLimit",
            "limit",
        ])],
    },
    Group {
        owners: &["*.redis"],
        settings: &[text("enableTLS", "true").empty(Empty::Quoted).mistaken_for(&[
            "tls",
            "useTLS",
            "enableSSL",
        ])],
    },
    Group {
        owners: &["state.cassandra"],
        settings: &[text("enableHostVerification", "true")
            .empty(Empty::Quoted)
            .mistaken_for(&["enableTLS"])],
    },
    Group {
        owners: &["*.postgresql", "*.postgres"],
        settings: &[optional("sslRootCert", "ca.pem")],
    },
    Group { owners: &["*.kafka", "*.rabbitmq"], settings: &[optional("caCert", "PEM text")] },
    Group { owners: &["bindings.http"], settings: &[optional("mtlsRootCA", "ca.pem")] },
    Group {
        owners: &["secretstores.local.env"],
        settings: &[text("prefix", "SHOP_").empty(Empty::Quoted)],
    },
];

const CONFIGURATION: &[Setting] = &[
    section("spec.accessControl").mistaken_for(&["acl", "accessControlList"]),
    text("spec.accessControl.defaultAction", "deny"),
    sections("spec.accessControl.policies"),
    one("spec.accessControl.policies[].appId", APP, "shop").denies(),
    one("spec.accessControl.policies[].namespace", Item::Name(Noun::Namespace), "default").denies(),
    one("spec.accessControl.policies[].trustDomain", Item::Name(Noun::TrustDomain), "public")
        .denies(),
    text("spec.accessControl.policies[].defaultAction", "deny"),
    sections("spec.accessControl.policies[].operations"),
    one("spec.accessControl.policies[].operations[].name", Item::PathPattern, "/orders/*"),
    list("spec.accessControl.policies[].operations[].httpVerb", Item::Method, "[GET, POST]")
        .empty(Empty::Never),
    text("spec.accessControl.policies[].operations[].action", "allow"),
    section("spec.api"),
    sections("spec.api.allowed").empty(Empty::Never),
    sections("spec.api.denied"),
    one("spec.api.denied[].name", Item::Name(Noun::Api), "shutdown").denies(),
    section("spec.secrets"),
    sections("spec.secrets.scopes"),
    one("spec.secrets.scopes[].storeName", Item::Name(Noun::SECRET_STORE), "vault").denies(),
    text("spec.secrets.scopes[].defaultAccess", "deny"),
    list("spec.secrets.scopes[].allowedSecrets", SECRET_NAME, "[db, mail]").empty(Empty::Never),
    list("spec.secrets.scopes[].deniedSecrets", SECRET_NAME, "[root, signing]").denies(),
    section("spec.httpPipeline"),
    sections("spec.httpPipeline.handlers"),
    one("spec.httpPipeline.handlers[].name", MIDDLEWARE, "login"),
    section("spec.appHttpPipeline"),
    sections("spec.appHttpPipeline.handlers"),
    one("spec.appHttpPipeline.handlers[].name", MIDDLEWARE, "login"),
    section("spec.components"),
    list("spec.components.deny", Item::ComponentType, "[bindings.http, state.redis/v1]"),
    section("spec.mtls"),
    text("spec.mtls.enabled", "true"),
    section("spec.idempotency"),
    list("spec.idempotency.paths", Item::PathGlob, "[/charge, /accounts/*/refunds]"),
    text("spec.idempotency.required", "true"),
    list("spec.idempotency.scopeHeaders", Item::Header, "[x-tenant, x-user-id]"),
];

/// The policy is an allow list, so what is missing inside it is denied. It protects only the apps that it reaches.
const WORKFLOW_ACCESS: &[Setting] = &[
    SCOPES.denies().empty(Empty::Any),
    one("metadata.namespace", Item::Name(Noun::Namespace), "default").denies().empty(Empty::Any),
    section("spec").empty(Empty::Any),
    sections("spec.rules[].callers"),
    one("spec.rules[].callers[].appID", APP, "shop"),
];

const RESILIENCY: &[Setting] = &[
    SCOPES.empty(Empty::Any),
    section("spec.policies.rateLimits").empty(Empty::Any),
    section("spec.targets.apps.*.inbound").tolerant().mistaken_for(&["ingress", "incoming"]),
    text("spec.targets.apps.*.inbound.rateLimit", "hundred"),
    text("spec.targets.apps.*.inbound.bulkhead", "narrow"),
];

const CLIENT_CERTIFICATES: &[Setting] = &[
    section("spec.tls"),
    section("spec.tls.frontend"),
    section("spec.tls.frontend.default"),
    section("spec.tls.frontend.default.validation"),
    sections("spec.tls.frontend.perPort"),
    section("spec.tls.frontend.perPort[].tls"),
    section("spec.tls.frontend.perPort[].tls.validation"),
    section("spec.listeners[].tls.frontendValidation"),
];

const PARENTS: Setting = sections("spec.parentRefs");
const HOSTNAMES: Setting = list("spec.hostnames", Item::Text, "[shop.example.com, example.com]");

const ROUTE: &[Setting] = &[
    PARENTS,
    HOSTNAMES,
    sections("spec.rules[].matches"),
    sections("spec.rules[].filters"),
    section("spec.rules[].filters[].extensionRef"),
    text("spec.rules[].filters[].extensionRef.name", "staff"),
];

const HTTP_MATCH: &[Setting] = &[
    section("spec.rules[].matches[].path"),
    one("spec.rules[].matches[].path.value", Item::RoutePath, "/admin"),
    text("spec.rules[].matches[].method", "GET"),
];

const ROUTE_POLICY: &[Setting] = &[
    section("spec").empty(Empty::Never),
    section("spec.jwt"),
    text("spec.jwt.requireExpiry", "true"),
    Setting { example: "{}", ..section("spec.apiKey") },
    text("spec.allow", "\"'admin' in request.claims.roles\""),
    section("spec.addresses").empty(Empty::Never),
    list("spec.addresses.allow", Item::Text, "[10.0.0.0/8, 192.0.2.7]").empty(Empty::Never),
    list("spec.addresses.deny", Item::Text, "[10.9.0.0/16, 192.0.2.8]"),
    section("spec.externalAuth"),
    text("spec.maxBodySize", "1Mi"),
    section("spec.rateLimit"),
    text("spec.rateLimit.shared", "true"),
    section("spec.openapi"),
    section("spec.connections"),
    text("spec.connections.maxOpen", "100").mistaken_for(&["maxConnections"]),
    text("spec.connections.idleTimeout", "1h"),
];

const TOPIC_SCOPES: &[Setting] = &[
    setting("publishingScopes", Form::TopicsByApp, "\"shop=orders,carts;billing=invoices\"")
        .denies()
        .mistaken_for(&["publishScopes", "publisherScopes", "producerScopes"]),
    setting("subscriptionScopes", Form::TopicsByApp, "\"billing=orders,carts;shop=\"")
        .denies()
        .mistaken_for(&[
            "subscribeScopes",
            "subscribingScopes",
            "subscriberScopes",
            "consumerScopes",
        ]),
    list("allowedTopics", TOPIC, "[orders, invoices]").empty(Empty::Never),
    list("protectedTopics", TOPIC, "[orders, invoices]").denies().mistaken_for(&[
        "deniedTopics",
        "restrictedTopics",
        "privateTopics",
    ]),
];

const CONFIG_NAMES: &[&str] = &[
    "config",
    "configFile",
    "configPath",
    "configuration",
    "configurationFile",
    "configurationPath",
    "daprConfig",
];

const MEMORY_NAMES: &[&str] = &["maxMemory", "maxMemoryRestart", "memoryLimit", "appMemoryLimit"];

const RUN: &[Setting] = &[
    text("common.configFilePath", "config.yaml").mistaken_for(CONFIG_NAMES),
    text("apps[].configFilePath", "config.yaml").mistaken_for(CONFIG_NAMES),
    optional("common.resourcesPath", "resources"),
    optional("apps[].resourcesPath", "resources"),
    optional("common.resourcesPaths", "[resources]"),
    optional("apps[].resourcesPaths", "[resources]"),
    text("common.idempotencyKeys", "true"),
    text("apps[].idempotencyKeys", "true"),
    text("common.appHangTimeout", "30s").mistaken_for(&["hangTimeout"]),
    text("apps[].appHangTimeout", "30s").mistaken_for(&["hangTimeout"]),
    text("common.appStartTimeout", "10m").mistaken_for(&["startTimeout", "appStartupTimeout"]),
    text("apps[].appStartTimeout", "10m").mistaken_for(&["startTimeout", "appStartupTimeout"]),
    text("common.appLivenessPath", "/livez").mistaken_for(&["livenessPath"]),
    text("apps[].appLivenessPath", "/livez").mistaken_for(&["livenessPath"]),
    text("common.appMaxMemory", "512Mi").mistaken_for(MEMORY_NAMES),
    text("apps[].appMaxMemory", "512Mi").mistaken_for(MEMORY_NAMES),
];

/// The protective fields of a kind of document.
pub(crate) fn fields_of(kind: &str) -> impl Iterator<Item = &'static Setting> {
    FIELDS.iter().filter(move |group| group.owners.contains(&kind)).flat_map(|group| group.settings)
}

/// The protective entries of a type of component, which is in lower case.
pub(crate) fn entries_of(type_name: &str) -> impl Iterator<Item = &'static Setting> {
    let owns = move |owner: &&str| match owner.split_once('*') {
        Some((start, end)) => type_name.starts_with(start) && type_name.ends_with(end),
        None => *owner == type_name,
    };
    ENTRIES
        .iter()
        .filter(move |group| group.owners.iter().any(owns))
        .flat_map(|group| group.settings)
}

/// The declaration of the entry `name` of a type of component, if that entry is protective.
pub(crate) fn entry(type_name: &str, name: &str) -> Option<&'static Setting> {
    entries_of(type_name).find(|setting| setting.path.eq_ignore_ascii_case(name))
}

const fn setting(path: &'static str, form: Form, example: &'static str) -> Setting {
    Setting {
        path,
        form,
        example,
        mistaken_for: &[],
        empty: Empty::Explicit,
        denies: false,
        refused_keys: RefusedKeys::All,
    }
}

const fn section(path: &'static str) -> Setting {
    setting(path, Form::Section, "")
}

const fn sections(path: &'static str) -> Setting {
    setting(path, Form::Sections, "")
}

const fn one(path: &'static str, item: Item, example: &'static str) -> Setting {
    setting(path, Form::One(item), example).empty(Empty::Never)
}

const fn list(path: &'static str, item: Item, example: &'static str) -> Setting {
    setting(path, Form::List(item), example)
}

const fn text(path: &'static str, example: &'static str) -> Setting {
    one(path, Item::Text, example)
}

const fn optional(path: &'static str, example: &'static str) -> Setting {
    text(path, example).empty(Empty::Any)
}

const fn secret(path: &'static str) -> Setting {
    one(path, Item::Secret, "")
}

impl Setting {
    const fn empty(self, empty: Empty) -> Self {
        Self { empty, ..self }
    }

    const fn tolerant(self) -> Self {
        Self { refused_keys: RefusedKeys::Typos, ..self }
    }

    const fn denies(self) -> Self {
        Self { denies: true, ..self }
    }

    const fn mistaken_for(self, mistaken_for: &'static [&'static str]) -> Self {
        Self { mistaken_for, ..self }
    }
}
