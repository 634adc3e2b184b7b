//! Filters and backends. A backend has filters, and the filter that mirrors requests has a backend.

use super::{Mirror, OWN_GROUP, RuleOptions, each, hostname, one_of, section, wrong};
use crate::{
    fields::{Fields, Report},
    mention::Noun,
};

/// The type of each filter, and the field with its settings. A backend can have the first two.
const TYPES: [(&str, &str); 7] = [
    ("RequestHeaderModifier", "requestHeaderModifier"),
    ("ResponseHeaderModifier", "responseHeaderModifier"),
    ("RequestRedirect", "requestRedirect"),
    ("URLRewrite", "urlRewrite"),
    ("CORS", "cors"),
    ("RequestMirror", "requestMirror"),
    ("ExtensionRef", "extensionRef"),
];

/// What is changed in a request and its response.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filters {
    /// The headers of the request.
    pub request: HeaderChanges,
    /// Those of the response.
    pub response: HeaderChanges,
    /// The redirect that answers in place of a backend.
    pub redirect: Option<Redirect>,
    /// The host that the backend sees.
    pub hostname: Option<String>,
    /// The path that it sees.
    pub path: Option<NewPath>,
    /// What pages of other origins may do.
    pub cors: Option<Cors>,
    /// The name of the first `RoutePolicy`.
    pub policy: Option<String>,
    /// Whether they are written as `filters: []`.
    pub is_empty_list: bool,
}

/// Changes of headers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HeaderChanges {
    /// These replace all values.
    pub set: Vec<(String, String)>,
    /// These join them.
    pub add: Vec<(String, String)>,
    /// These are removed.
    pub remove: Vec<String>,
}

/// A redirect. What it does not name is as in the request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Redirect {
    /// `http` or `https`.
    pub scheme: Option<&'static str>,
    /// The host.
    pub hostname: Option<String>,
    /// The port.
    pub port: Option<u16>,
    /// The path.
    pub path: Option<NewPath>,
    /// The status.
    pub status: u16,
}

/// What replaces a path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewPath {
    /// The replacement.
    pub text: String,
    /// Whether it replaces only the prefix that has matched.
    pub replaces_prefix: bool,
}

/// Cross-origin resource sharing. A list may have `*`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cors {
    /// The origins, in which `*` stands for a part of the host.
    pub origins: Vec<String>,
    /// Whether requests may have cookies and the like.
    pub allows_credentials: bool,
    /// The methods.
    pub methods: Vec<String>,
    /// The headers of requests.
    pub headers: Vec<String>,
    /// The headers of responses that a page may read.
    pub exposed: Vec<String>,
    /// For how many seconds a browser keeps the answer to a preflight.
    pub max_age: u32,
}

impl Filters {
    /// Only a rule has `options`. They get its mirrors, and its policies after the first.
    pub(super) fn read(
        report: &mut Report,
        owner: &mut Fields<'_>,
        options: Option<&mut RuleOptions>,
    ) -> Self {
        let mut filters = Self::default();
        let mut seen = Vec::new();
        let types = &TYPES[..if options.is_some() { TYPES.len() } else { 2 }];
        let mut unused = RuleOptions::default();
        let options = options.unwrap_or(&mut unused);
        each(report, owner, "filters", |report, filter| {
            let Some(field) = filter.choice(report, "type", types) else {
                if !filter.has("type") {
                    filter.missing(report, "type");
                }
                return;
            };
            if seen.contains(&field) && !["extensionRef", "requestMirror"].contains(&field) {
                wrong(report, filter, "type", "is that of an earlier filter: join the two");
            }

            seen.push(field);
            if section(report, filter, field, |report, settings| {
                filters.add(report, settings, field, options)
            })
            .is_none()
            {
                filter.missing(report, field);
            }
        });
        filters.is_empty_list = seen.is_empty() && owner.has("filters");
        filters
    }

    fn add(
        &mut self,
        report: &mut Report,
        settings: &mut Fields<'_>,
        field: &str,
        options: &mut RuleOptions,
    ) {
        let host = |report: &mut Report, settings: &mut Fields<'_>| {
            settings
                .text(report, "hostname")
                .map(|text| hostname(report, settings, "hostname", text))
        };
        match field {
            "requestHeaderModifier" => self.request = HeaderChanges::read(report, settings),
            "responseHeaderModifier" => self.response = HeaderChanges::read(report, settings),
            "urlRewrite" => {
                self.hostname = host(report, settings);
                self.path = section(report, settings, "path", NewPath::read);
            }
            "requestRedirect" => {
                let statuses =
                    [("301", 301), ("302", 302), ("303", 303), ("307", 307), ("308", 308)];
                self.redirect = Some(Redirect {
                    scheme: one_of(report, settings, "scheme", &["http", "https"]),
                    hostname: host(report, settings),
                    port: settings.integer(report, "port", 1..=u16::MAX),
                    path: section(report, settings, "path", NewPath::read),
                    status: settings.choice(report, "statusCode", &statuses).unwrap_or(302),
                });
            }
            "requestMirror" => options.mirrors.extend(Mirror::read(report, settings)),
            "cors" => self.cors = Some(Cors::read(report, settings)),
            _ => {
                one_of(report, settings, "group", &[OWN_GROUP]);
                one_of(report, settings, "kind", &["RoutePolicy"]);
                let name = settings.required(report, "name");
                if self.policy.iter().chain(&options.policies).any(|earlier| *earlier == name) {
                    wrong(report, settings, "name", "is that of an earlier policy of this rule");
                } else if self.policy.is_some() {
                    options.policies.push(name);
                } else {
                    self.policy = Some(name);
                }
            }
        }
    }
}

impl HeaderChanges {
    fn read(report: &mut Report, fields: &mut Fields<'_>) -> Self {
        let header = |report: &mut Report, header: &mut Fields<'_>| {
            (header.required(report, "name"), header.string(report, "value").unwrap_or_default())
        };
        let set = each(report, fields, "set", header);
        let add = each(report, fields, "add", header);
        Self { set, add, remove: fields.texts(report, "remove").unwrap_or_default() }
    }
}

impl NewPath {
    fn read(report: &mut Report, fields: &mut Fields<'_>) -> Self {
        let kind = one_of(report, fields, "type", &["ReplaceFullPath", "ReplacePrefixMatch"]);
        let replaces_prefix =
            kind.map_or(fields.has("replacePrefixMatch"), |kind| kind == "ReplacePrefixMatch");
        let name = if replaces_prefix { "replacePrefixMatch" } else { "replaceFullPath" };
        let text = fields.string(report, name).unwrap_or_default();
        if !fields.has(name) {
            fields.missing(report, name);
        } else if !text.is_empty() && !text.starts_with('/') {
            wrong(report, fields, name, "begins with /");
        }
        Self { text, replaces_prefix }
    }
}

impl Cors {
    fn read(report: &mut Report, fields: &mut Fields<'_>) -> Self {
        let [origins, methods, headers, exposed] =
            ["allowOrigins", "allowMethods", "allowHeaders", "exposeHeaders"]
                .map(|name| fields.texts(report, name).unwrap_or_default());
        let is_origin = |origin: &String| {
            origin == "*"
                || origin
                    .split_once("://")
                    .is_some_and(|(_, host)| !host.is_empty() && !host.contains('/'))
        };

        if !origins.iter().all(is_origin) {
            wrong(
                report,
                fields,
                "allowOrigins",
                "takes * or origins such as https://shop.example.com, without a path",
            );
        }

        let allows_credentials = fields.switch(report, "allowCredentials").unwrap_or(false);
        Self {
            origins,
            allows_credentials,
            methods,
            headers,
            exposed,
            max_age: fields.integer(report, "maxAge", 0..=u32::MAX).unwrap_or(5),
        }
    }
}

impl Mirror {
    fn read(report: &mut Report, fields: &mut Fields<'_>) -> Option<Self> {
        const PERCENT: u32 = 100;
        let fraction = section(report, fields, "fraction", |report, fraction| {
            let denominator =
                fraction.integer(report, "denominator", 1..=u32::MAX).unwrap_or(PERCENT);
            if !fraction.is_text("numerator") {
                fraction.missing(report, "numerator");
            }
            (fraction.integer(report, "numerator", 0..=denominator).unwrap_or(0), denominator)
        });

        let percent = fields.integer(report, "percent", 0..=PERCENT);
        if fraction.is_some() && percent.is_some() {
            wrong(report, fields, "percent", "cannot be used together with fraction");
        }

        let (numerator, denominator) = fraction.unwrap_or((percent.unwrap_or(PERCENT), PERCENT));
        match section(report, fields, "backendRef", Backend::read) {
            Some(backend) if !backend.is_composition && backend.filters == Filters::default() => {
                Some(Self { backend: backend.name, numerator, denominator })
            }
            _ => {
                wrong(
                    report,
                    fields,
                    "backendRef",
                    "must name an app or an HTTPEndpoint, without filters",
                );
                None
            }
        }
    }
}

/// An app, an endpoint or a composition.
#[derive(Clone, Debug, PartialEq)]
pub struct Backend {
    /// Its name; that of an app may have a namespace, as in a call.
    pub name: String,
    /// Whether it is a composition.
    pub is_composition: bool,
    /// Its share in relation to the others.
    pub weight: u32,
    /// The changes of headers that only it has.
    pub filters: Filters,
}

impl Backend {
    pub(super) fn read(report: &mut Report, fields: &mut Fields<'_>) -> Self {
        fields.get("port");
        one_of(report, fields, "group", &["core", "dapr.io", OWN_GROUP]);
        let is_composition =
            one_of(report, fields, "kind", &["Service", "HTTPEndpoint", "Composition"])
                == Some("Composition");
        let mut name = fields.required(report, "name");
        if let Some(namespace) = fields.text(report, "namespace")
            && !is_composition
        {
            name.extend([".", namespace]);
        }

        if !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte)) {
            wrong(report, fields, "name", "is the id of an app, or the name of an HTTPEndpoint");
        }
        if !is_composition {
            report.mention(Noun::Callee, &name, "backendRefs", fields.position_of("name"));
        }
        let weight = fields.integer(report, "weight", 0..=1_000_000).unwrap_or(1);
        Self { name, is_composition, weight, filters: Filters::read(report, fields, None) }
    }
}
