//! The HTTP route table and its matching: every block declares its own routes, one row each, and one search covers them
//! all. A row is made by [`app_route`], [`owner_route`] or [`admin_route`], and so says who may use it.

use super::{Exchange, Reply};
use crate::errors::Fault;
use http::Method;
use outrigger_calls::Body;
use outrigger_kernel::BoxFuture;
use std::sync::LazyLock;

/// Answers a request.
pub(crate) type Handler = for<'a> fn(&'a Exchange<'a>, Body) -> BoxFuture<'a, Result<Reply, Fault>>;

pub(crate) const GET: &[Method] = &[Method::GET];
/// The methods of health probes.
pub(crate) const PROBE: &[Method] = &[Method::GET, Method::HEAD];
pub(crate) const POST: &[Method] = &[Method::POST];
pub(crate) const PUT: &[Method] = &[Method::PUT];
pub(crate) const DELETE: &[Method] = &[Method::DELETE];
/// The methods of writes; clients use either.
pub(crate) const WRITE: &[Method] = &[Method::POST, Method::PUT];
/// Any method.
pub(crate) const ANY: &[Method] = &[];

pub(crate) const V1: &[&str] = &["v1.0"];
pub(crate) const ALPHA1: &[&str] = &["v1.0-alpha1"];
/// A stable route that is still served under its former alpha version.
pub(crate) const V1_AND_ALPHA1: &[&str] = &["v1.0", "v1.0-alpha1"];

/// A row of the route table.
#[derive(Debug)]
pub(crate) struct Route {
    methods: &'static [Method],
    /// The versions it is served under. Metrics use the first.
    versions: &'static [&'static str],
    /// The path after the version; see [`placeholders`].
    path: &'static str,
    /// The operation, as logs and spans name it.
    pub(crate) name: &'static str,
    api: Option<&'static str>,
    pub(crate) access: Access,
    pub(crate) handler: Handler,
}

/// Who may use a route of a runtime that has an [admin token](crate::AdminToken).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// Every client of the API.
    App,
    /// Every client, unless the request names another app.
    Owner,
    /// Only a client with the admin token.
    Admin,
}

/// A route that reads, or does an app's ordinary work.
pub(crate) const fn app_route(
    methods: &'static [Method],
    versions: &'static [&'static str],
    path: &'static str,
    name: &'static str,
    handler: Handler,
) -> Route {
    Route { methods, versions, path, name, api: None, access: Access::App, handler }
}

/// A route that interferes with the work of the app named by the parameter `appID`, by default the caller's own.
pub(crate) const fn owner_route(
    methods: &'static [Method],
    versions: &'static [&'static str],
    path: &'static str,
    name: &'static str,
    handler: Handler,
) -> Route {
    Route { access: Access::Owner, ..app_route(methods, versions, path, name, handler) }
}

/// An operator's route: it changes what other apps get, or overrides the rules that the app is given.
pub(crate) const fn admin_route(
    methods: &'static [Method],
    versions: &'static [&'static str],
    path: &'static str,
    name: &'static str,
    handler: Handler,
) -> Route {
    Route { access: Access::Admin, ..app_route(methods, versions, path, name, handler) }
}

impl Route {
    /// Sets the API's name in allow and deny lists, if that is not the first segment of the path.
    pub(crate) const fn of(self, api: &'static str) -> Self {
        Self { api: Some(api), ..self }
    }
}

/// The routes of all blocks; the most frequent come first.
static BLOCKS: [&[Route]; 21] = [
    crate::state::ROUTES,
    crate::calls::ROUTES,
    crate::events::ROUTES,
    crate::bindings::ROUTES,
    crate::cryptography::ROUTES,
    crate::locks::ROUTES,
    crate::flags::ROUTES,
    crate::configuration::ROUTES,
    crate::groups::ROUTES,
    crate::secrets::ROUTES,
    crate::health::ROUTES,
    crate::metadata::ROUTES,
    crate::registry::ROUTES,
    crate::policies::ROUTES,
    crate::workflow::ROUTES,
    crate::jobs::ROUTES,
    crate::schemas::ROUTES,
    crate::events::TOPIC_ROUTES,
    crate::events::PULL_ROUTES,
    crate::events::DEAD_LETTER_ROUTES,
    crate::unsupported::ROUTES,
];

/// The table as it is searched: every route once for each of its versions.
static TABLE: LazyLock<Vec<Row>> = LazyLock::new(|| {
    let routes = BLOCKS.into_iter().flatten();
    routes.flat_map(|route| route.versions.iter().map(|version| Row::new(route, version))).collect()
});

struct Row {
    route: &'static Route,
    version: &'static str,
    api: &'static str,
    template: String,
}

impl Row {
    fn new(route: &'static Route, version: &'static str) -> Self {
        let first = route.versions.first().unwrap_or(&version);
        let template = format!("/{first}/{}", route.path.replace(['?', '*', '+'], ""));
        Self { route, version, api: route.api.unwrap_or(cut(route.path).0), template }
    }
}

/// The route that a request matched.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Matched<'a> {
    pub(crate) route: &'static Route,
    /// The API it belongs to, as allow and deny lists name it.
    pub(crate) api: &'static str,
    /// The route as a template: the `path` label of metrics.
    pub(crate) template: &'static str,
    /// As allow and deny lists spell it: `v1`, `v1alpha1`.
    pub(crate) version: &'static str,
    /// The values of the placeholders, still percent-encoded; empty where there are fewer than two.
    pub(crate) names: [&'a str; 2],
}

impl Matched<'_> {
    /// A match for a route that has no path.
    pub(crate) fn without_path(route: &'static Route) -> Self {
        Self { route, api: "invoke", template: "other", version: "v1", names: [""; 2] }
    }

    /// Whether it is a health probe, which needs no token and can be left out of logs.
    pub(crate) fn is_probe(&self) -> bool {
        self.api == "healthz"
    }

    /// Whether the public port serves it.
    pub(crate) fn is_public(&self) -> bool {
        self.is_probe() || self.route.name == "GetMetadata"
    }
}

/// The route of a cleaned path.
pub(crate) fn find<'a>(method: &Method, path: &'a str) -> Option<Matched<'a>> {
    let (version, rest) = path.strip_prefix('/')?.split_once('/')?;
    let (family, _) = cut(rest);
    TABLE.iter().find_map(|row| {
        let Row { route, api, template, .. } = row;
        let is_served = route.methods.is_empty() || route.methods.contains(method);
        if !is_served || row.version != version || !route.path.starts_with(family) {
            return None;
        }
        let names = placeholders(route.path, rest)?;
        let version = match version {
            "v1.0-alpha1" => "v1alpha1",
            "v1.0-alpha2" => "v1alpha2",
            "v1.0-beta1" => "v1beta1",
            _ => "v1",
        };
        Some(Matched { route, api, template, version, names })
    })
}

/// Matches `path` against `template` and returns the values of its placeholders: `{a}` matches one segment, `{a?}` one
/// or none, `{a+}` one or more, `{a*}` the whole rest. A cleaned path has no empty segments.
fn placeholders<'a>(mut template: &str, mut path: &'a str) -> Option<[&'a str; 2]> {
    let mut names = [""; 2];
    let mut next_name = names.iter_mut();
    while !template.is_empty() {
        let (segment, after) = cut(template);
        let (first, rest) = cut(path);
        let (name, rest) = match segment.as_bytes() {
            [b'{', .., b'?', b'}'] => (first, rest),
            [b'{', .., b'*', b'}'] => (path, ""),
            [b'{', .., b'+', b'}'] => up_to(path, cut(after).0)?,
            [b'{', ..] if !first.is_empty() => (first, rest),
            _ if segment == first => {
                (template, path) = (after, rest);
                continue;
            }
            _ => return None,
        };
        *next_name.next()? = name;
        (template, path) = (after, rest);
    }
    path.is_empty().then_some(names)
}

/// Splits off the first segment.
fn cut(path: &str) -> (&str, &str) {
    // For a few bytes, a loop is much faster than `split_once`.
    let end = path.bytes().position(|byte| byte == b'/');
    end.map_or((path, ""), |end| (&path[..end], &path[end + 1..]))
}

/// Splits off at least one segment, up to the first that equals `word`; all of them if `word` is empty.
fn up_to<'a>(path: &'a str, word: &str) -> Option<(&'a str, &'a str)> {
    if word.is_empty() {
        return (!path.is_empty()).then_some((path, ""));
    }
    let mut rests = path.match_indices('/').map(|(at, _)| path.split_at(at));
    let (name, rest) = rests.find(|(_, rest)| cut(&rest[1..]).0 == word)?;
    Some((name, &rest[1..]))
}

#[cfg(test)]
mod tests {
    use super::{TABLE, find};
    use http::Method;

    #[test]
    fn allow_and_deny_lists_can_name_every_route() {
        let mut unnamed: Vec<&str> = TABLE.iter().map(|row| row.api).collect();
        unnamed.retain(|api| !outrigger_resources::API_NAMES.contains(api));
        assert_eq!(unnamed, [""; 0]);
    }

    #[test]
    fn table() {
        check(
            "\
            GET /v1.0/state/s/k            GetState s k
            GET /v1.0/state/s/bulk         GetState s bulk
            GET /v1.0/state/s              Unmatched - -
            GET /v1.0/state/s/a/b          GetState s a/b
            DELETE /v1.0/state/s/a/b/c     DeleteState s a/b/c
            DELETE /v1.0/state/s/k         DeleteState s k
            POST /v1.0/state/s             SaveState s -
            PUT /v1.0/state/s              SaveState s -
            PATCH /v1.0/state/s            Unmatched - -
            POST /v1.0/state/s/bulk        GetBulkState s -
            POST /v1.0/state/s/transaction ExecuteStateTransaction s -
            POST /v1.0/state/s/k           Unmatched - -
            POST /v1.0-alpha1/state/s/query QueryStateAlpha1 s -
            POST /v1.0/publish/p/t         PublishEvent p t
            POST /v1.0/publish/p/a/b/c     PublishEvent p a/b/c
            POST /v1.0/publish/p           PublishEvent p -
            POST /v1.0/publish             PublishEvent - -
            POST /v1.0/publish/bulk/p/t    BulkPublishEvent p t
            POST /v1.0-alpha1/publish/bulk/p/a/b BulkPublishEvent p a/b
            POST /v1.0/publish/bulk/p      PublishEvent bulk p
            POST /v1.0-alpha1/publish/p/t  Unmatched - -
            GET /v1.0/publish/p/t          Unmatched - -
            PATCH /v1.0/invoke/a/method/x/y InvokeService a x/y
            GET /v1.0/invoke/a/method      InvokeService a -
            GET /v1.0/invoke/http%3A%2F%2Fh/method/x InvokeService http%3A%2F%2Fh x
            GET /v1.0/invoke/http:/h:80/method/x InvokeService http:/h:80 x
            GET /v1.0/invoke/a             Unmatched - -
            GET /v1.0/secrets/s/k          GetSecret s k
            GET /v1.0/secrets/s/a/b        GetSecret s a/b
            GET /v1.0/secrets/s/bulk       GetBulkSecret s -
            GET /v1.0/metadata             GetMetadata - -
            PUT /v1.0/metadata/k           SetMetadata k -
            GET /v1.0/healthz              Healthz - -
            HEAD /v1.0/healthz             Healthz - -
            GET /v1.0/healthz/outbound     HealthzOutbound - -
            POST /v1.0/shutdown            Shutdown - -
            POST /v1.0-alpha2/conversation/c/converse Converse c/converse -
            GET /v1.0-alpha1/policies/app  GetPolicy app -
            POST /v1.0-alpha1/policies/app/open SetPolicy app open
            POST /v1.0-alpha1/policies/app Unmatched - -
            GET /v1.0-alpha1/registry      GetRegistry - -
            GET /v1.0-alpha1/registry/app  GetRegistry app -
            GET /v1.0-alpha1/registry/a/b  Unmatched - -
            POST /v1.0-alpha1/registry     Unmatched - -
            GET /v1.0/policies/app         Unmatched - -
            GET /                          Unmatched - -
            GET /v2.0/state/s/k            Unmatched - -",
        );
        let bulk = find(&Method::POST, "/v1.0-alpha1/publish/bulk/p/t").unwrap();
        assert_eq!(bulk.version, "v1alpha1");
        assert_eq!(bulk.template, "/v1.0/publish/bulk/{pubsub}/{topic}");
    }

    #[test]
    fn configuration_and_flags() {
        check(
            "\
            GET /v1.0/configuration/c      GetConfiguration c -
            GET /v1.0-alpha1/configuration/c GetConfiguration c -
            GET /v1.0/configuration/c/subscribe SubscribeConfiguration c -
            GET /v1.0/configuration/c/id/unsubscribe UnsubscribeConfiguration c id
            POST /v1.0-alpha1/configuration/c SetConfiguration c -
            POST /v1.0/configuration/c     Unmatched - -
            GET /v1.0-alpha1/configuration/c/k/history GetConfigurationHistory c k
            GET /v1.0/configuration/c/k/history Unmatched - -
            GET /v1.0/configuration/c/k    Unmatched - -
            GET /v1.0-alpha1/flags         ListFlags - -
            GET /v1.0-alpha1/flags/f       GetFlag f -
            PUT /v1.0-alpha1/flags/f       SetFlag f -
            DELETE /v1.0-alpha1/flags/f    DeleteFlag f -
            GET /v1.0-alpha1/flags/f/history GetFlagHistory f -
            POST /v1.0-alpha1/flags/f/outcomes ReportOutcomes f -
            POST /v1.0-alpha1/flags        Unmatched - -
            POST /ofrep/v1/evaluate/flags  EvaluateFlags - -
            POST /ofrep/v1/evaluate/flags/f EvaluateFlag f -
            GET /ofrep/v1/evaluate/flags/f Unmatched - -
            POST /ofrep/v1/evaluate/flagsf Unmatched - -",
        );
    }

    #[test]
    fn locks() {
        check(
            "\
            POST /v1.0-alpha1/lock/l       TryLockAlpha1 l -
            POST /v1.0-alpha1/lock/l/renew RenewLock l -
            POST /v1.0-alpha1/lock/l/r     Unmatched - -
            GET /v1.0-alpha1/lock/l/r      GetLock l r
            GET /v1.0-alpha1/lock/l        Unmatched - -
            DELETE /v1.0-alpha1/lock/l/r   ForceUnlock l r
            POST /v1.0-alpha1/unlock/l     UnlockAlpha1 l -
            POST /v1.0/lock/l              Unmatched - -
            POST /v1.0-alpha1/sessions/l   OpenSession l -
            POST /v1.0-alpha1/sessions/l/i RenewSession l i
            GET /v1.0-alpha1/sessions/l/i  GetSession l i
            DELETE /v1.0-alpha1/sessions/l/i CloseSession l i
            GET /v1.0-alpha1/sessions/l    Unmatched - -
            POST /v1.0-alpha1/barrier/l    ArriveAtBarrier l -
            GET /v1.0-alpha1/barrier/l/b   GetBarrier l b
            POST /v1.0-alpha1/barrier/l/b  Unmatched - -
            POST /v1.0-alpha1/groups/l/g/join JoinGroup l g
            POST /v1.0-alpha1/groups/l/g/release ReleaseSlots l g
            POST /v1.0-alpha1/groups/l/g/leave LeaveGroup l g
            POST /v1.0-alpha1/groups/l/g/resize ResizeGroup l g
            GET /v1.0-alpha1/groups/l/g    GetGroup l g
            GET /v1.0-alpha1/groups/l      Unmatched - -
            POST /v1.0-alpha1/groups/l/g   Unmatched - -
            POST /v1.0-alpha1/groups/l/g/x Unmatched - -",
        );
    }

    /// Checks lines of a method, a path, the operation's name and the values of the placeholders.
    fn check(table: &str) {
        for line in table.lines() {
            let mut words = line.split_whitespace();
            let (method, path) = (words.next().unwrap(), words.next().unwrap());
            let found = find(&Method::from_bytes(method.as_bytes()).unwrap(), path);
            let (name, names) = found.map_or(("Unmatched", [""; 2]), |m| (m.route.name, m.names));
            let [first, second] = names.map(|part| if part.is_empty() { "-" } else { part });
            let expected: Vec<&str> = words.collect();
            assert_eq!([name, first, second].to_vec(), expected, "{method} {path}");
        }
    }

    #[test]
    fn every_route_finds_itself() {
        for row in TABLE.iter() {
            let path = format!("/{}/{}", row.version, row.route.path.replace(['?', '*', '+'], ""));
            let method = row.route.methods.first().unwrap_or(&Method::PATCH);
            assert_eq!(find(method, &path).unwrap().route.name, row.route.name, "{path}");
        }
    }
}
