//! Access control list (ACL) of an app: which caller may invoke which operation, decided without I/O.
//!
//! ```text
//!   caller authenticated? --no--> the list's default
//!     | yes
//!   a policy for it? --no--> the list's default
//!     | yes
//!   first operation whose name and verb match --> its action
//!     | none
//!   the policy's default, else the list's
//! ```
//!
//! A list that has policies but names no default denies by default; an empty list allows. The path that is checked is a
//! [`CanonicalPath`], the same that is sent.
//!
//! A rule for GET also applies to HEAD, which servers answer from the same handler: the headers of a response reveal
//! nearly as much as its body.
//!
//! Names are patterns over segments: `*` within a segment stands for any characters, as a whole segment for one segment
//! (or, at the end, for none), and a final `**` for everything below. Names of HTTP operations are compared without
//! regard to case.
//!
//! A rule that denies `/admin` also denies `/admin/users`. A rule for a path below `/admin` is an exception.

use crate::CanonicalPath;
use http::Method;
use std::borrow::Cow;

/// Allow or deny.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Allow the call.
    Allow,
    /// Deny the call.
    Deny,
}

/// The authenticated identity of a caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    /// Its app id.
    pub app_id: String,
    /// Its namespace.
    pub namespace: String,
    /// Its trust domain.
    pub trust_domain: String,
}

/// One operation of a policy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    /// The pattern; a leading slash is added when missing.
    pub name: String,
    /// HTTP verbs in upper case; empty or `*` for all.
    pub verbs: Vec<String>,
    /// The action for calls that match.
    pub action: Action,
}

/// The rules for one caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallerPolicy {
    /// The caller that the policy applies to; app id, namespace and trust domain must all match.
    pub caller: Caller,
    /// The action for operations that are not listed; `None` follows the list's default.
    pub default: Option<Action>,
    /// The operations; the first match decides.
    pub operations: Vec<Operation>,
}

/// The protocol of a call, which decides how names and verbs are compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Over<'a> {
    /// HTTP with this verb.
    Http(&'a Method),
    /// gRPC, which has no verbs.
    Grpc,
}

/// The access list of one app.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AccessList {
    default: Option<Action>,
    policies: Vec<CallerPolicy>,
}

/// The callee's access list denies the call.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("access control policy has denied access to {caller} operation: {operation}")]
pub struct Refusal {
    /// The denied caller; empty when the caller is not authenticated.
    pub caller: String,
    /// The requested operation.
    pub operation: String,
}

impl AccessList {
    /// A list with these policies and this default.
    #[must_use]
    pub fn new(default: Option<Action>, policies: Vec<CallerPolicy>) -> Self {
        let default = default.or((!policies.is_empty()).then_some(Action::Deny));
        Self { default, policies }
    }

    /// Checks whether `caller` may invoke `path`.
    ///
    /// # Errors
    /// [`Refusal`] when the list denies the call, or the path is ambiguous.
    pub fn check(
        &self,
        caller: Option<&Caller>,
        over: Over<'_>,
        path: &CanonicalPath,
    ) -> Result<(), Refusal> {
        // An ambiguous path is denied: the app might read it differently.
        let action =
            path.ambiguity().map_or_else(|| self.decide(caller, over, path), |_| Action::Deny);
        match action {
            Action::Allow => Ok(()),
            Action::Deny => Err(Refusal {
                caller: caller
                    .map(|caller| format!("appid: {}", caller.app_id))
                    .unwrap_or_default(),
                operation: path.as_str().to_owned(),
            }),
        }
    }

    fn decide(&self, caller: Option<&Caller>, over: Over<'_>, path: &CanonicalPath) -> Action {
        let otherwise = self.default.unwrap_or(Action::Allow);
        let policy = caller.and_then(|c| self.policies.iter().find(|policy| policy.caller == *c));
        let Some(policy) = policy else { return otherwise };
        let otherwise = policy.default.unwrap_or(otherwise);
        let plain = path.plain();

        // Some servers strip `;parameters` from a segment before routing, others do not. Both readings are checked, and
        // the stricter result applies.
        let readings = [Some(Cow::Borrowed(&*plain)), without_parameters(&plain)];
        let verdicts = readings.iter().flatten().map(|reading| {
            let rule = policy.deciding_rule(over, reading);
            rule.map_or(otherwise, |rule| rule.action)
        });
        if verdicts.into_iter().any(|verdict| verdict == Action::Deny) {
            Action::Deny
        } else {
            Action::Allow
        }
    }
}

impl CallerPolicy {
    /// The first rule that matches `path`, or denies a path above it without an exception.
    fn deciding_rule(&self, over: Over<'_>, path: &str) -> Option<&Operation> {
        let matching = self.operations.iter().find(|rule| rule.matches(over, path));
        let mut earlier = self.operations.iter().take_while(|rule| Some(*rule) != matching);
        let denial = earlier.find(|rule| {
            rule.denies_ancestor(over, path)
                && matching.is_none_or(|allowing| allowing.depth() <= rule.depth())
        });
        denial.or(matching)
    }
}

impl Operation {
    /// The number of segments in its name.
    fn depth(&self) -> usize {
        self.name.trim_matches('/').split('/').count()
    }

    fn denies_ancestor(&self, over: Over<'_>, path: &str) -> bool {
        // The root and a final `*` say nothing about deeper paths.
        let last = self.name.trim_end_matches('/').rsplit('/').next();
        if self.action == Action::Allow || matches!(last, Some("" | "*")) {
            return false;
        }
        let end = path.match_indices('/').nth(self.depth());
        end.is_some_and(|(end, _)| self.matches(over, &path[..end]))
    }

    fn matches(&self, over: Over<'_>, path: &str) -> bool {
        match over {
            Over::Grpc => matches_path(&self.name, path),
            Over::Http(verb) => {
                let covers_verb = |listed: &str| {
                    listed == "*"
                        || listed == verb.as_str()
                        || (*verb == Method::HEAD && listed == Method::GET.as_str())
                };
                let verb = self.verbs.is_empty() || self.verbs.iter().any(|v| covers_verb(v));
                verb && matches_path(&self.name.to_lowercase(), &path.to_lowercase())
            }
        }
    }
}

fn without_parameters(path: &str) -> Option<Cow<'_, str>> {
    path.contains(';').then(|| {
        let names = path.split('/').map(|segment| segment.split(';').next().unwrap_or_default());
        Cow::Owned(names.collect::<Vec<_>>().join("/"))
    })
}

fn matches_path(pattern: &str, path: &str) -> bool {
    let pattern = pattern.strip_prefix('/').unwrap_or(pattern);
    let pattern = pattern.strip_suffix('/').unwrap_or(pattern);
    let mut segments = path.strip_prefix('/').unwrap_or(path).split('/');
    let mut patterns = pattern.split('/').peekable();
    while let Some(pattern) = patterns.next() {
        let last = patterns.peek().is_none();
        match (pattern, segments.next()) {
            ("**", _) if last => return true,
            ("*", None) if last => return true,
            (_, None) => return false,
            (pattern, Some(segment)) => {
                if !matches_segment(pattern, segment) {
                    return false;
                }
            }
        }
    }
    segments.next().is_none()
}

/// `*` matches any run of characters, also an empty one. Greedy with one backtracking point: linear for one star, at
/// worst quadratic, never exponential.
fn matches_segment(pattern: &str, text: &str) -> bool {
    let pattern = pattern.as_bytes();
    let text = text.as_bytes();
    let mut p = 0;
    let mut t = 0;
    let mut star = None;
    while t < text.len() {
        if pattern.get(p) == Some(&b'*') {
            star = Some((p, t));
            p += 1;
        } else if pattern.get(p) == Some(&text[t]) {
            p += 1;
            t += 1;
        } else if let Some((at, taken)) = star {
            star = Some((at, taken + 1));
            p = at + 1;
            t = taken + 1;
        } else {
            return false;
        }
    }
    pattern[p..].iter().all(|byte| *byte == b'*')
}

#[cfg(test)]
mod tests {
    use super::{AccessList, Action, Caller, CallerPolicy, Operation, Over, matches_path};
    use crate::CanonicalPath;
    use http::Method;

    fn caller(app_id: &str) -> Caller {
        Caller {
            app_id: app_id.to_owned(),
            namespace: "default".to_owned(),
            trust_domain: "public".to_owned(),
        }
    }

    fn operation(name: &str, verbs: &[&str], action: Action) -> Operation {
        let verbs = verbs.iter().map(|verb| (*verb).to_owned()).collect();
        Operation { name: name.to_owned(), verbs, action }
    }

    fn list() -> AccessList {
        AccessList::new(
            None,
            vec![CallerPolicy {
                caller: caller("shop"),
                default: Some(Action::Deny),
                operations: vec![
                    operation("/orders/secret", &["*"], Action::Deny),
                    operation("Orders/*", &["GET", "POST"], Action::Allow),
                    operation("/files/**", &[], Action::Allow),
                    operation("/pay.Api/Charge", &[], Action::Allow),
                ],
            }],
        )
    }

    fn allowed(list: &AccessList, app: Option<&str>, over: Over<'_>, path: &str) -> bool {
        let caller = app.map(caller);
        list.check(caller.as_ref(), over, &CanonicalPath::parse(path).unwrap()).is_ok()
    }

    #[test]
    fn operations_by_name_and_verb() {
        let list = list();
        let http = |verb: &Method, path| allowed(&list, Some("shop"), Over::Http(verb), path);
        assert!(http(&Method::GET, "/orders/1"));
        assert!(http(&Method::GET, "/ORDERS/1/"), "names are compared without case");
        assert!(http(&Method::GET, "/%6Frders/1"), "in canonical form");
        assert!(http(&Method::GET, "/orders"), "a final star may stand for nothing");
        assert!(!http(&Method::DELETE, "/orders/1"), "a verb not listed");
        assert!(!http(&Method::GET, "/orders/1/lines"), "one star is one segment");
        assert!(!http(&Method::GET, "/orders/secret"), "the first match decides");
        assert!(!http(&Method::GET, "//orders//secret"));
        assert!(!http(&Method::GET, "/orders/secret;x=1"), "the stricter reading holds");
        assert!(http(&Method::HEAD, "/orders/1") && !http(&Method::OPTIONS, "/orders/1"));
        assert!(http(&Method::PUT, "/files/a/b/c"));
        assert!(!http(&Method::GET, "/elsewhere"));
    }

    #[test]
    fn a_rule_that_denies_get_denies_head() {
        let hidden = CallerPolicy {
            caller: caller("shop"),
            default: Some(Action::Allow),
            operations: vec![
                operation("/hidden", &["HEAD"], Action::Allow),
                operation("/*", &["GET"], Action::Deny),
            ],
        };

        let list = AccessList::new(None, vec![hidden]);
        let http = |verb: &Method, path| allowed(&list, Some("shop"), Over::Http(verb), path);
        assert!(!http(&Method::GET, "/orders") && !http(&Method::HEAD, "/orders"));
        assert!(http(&Method::POST, "/orders"));
        assert!(http(&Method::HEAD, "/hidden"), "unless a rule before it says so");
    }

    #[test]
    fn a_denial_covers_the_paths_below() {
        for (admin, last) in [("/admin", "/other"), ("/admin/", "/**")] {
            let operations = vec![
                operation("/", &[], Action::Deny),
                operation("/files/*", &[], Action::Deny),
                operation(admin, &["GET"], Action::Deny),
                operation("/admin/status", &[], Action::Allow),
                operation(last, &[], Action::Allow),
            ];

            let policy = CallerPolicy { caller: caller("shop"), default: None, operations };
            let list = AccessList::new(Some(Action::Allow), vec![policy]);
            let http = |verb: &Method, path| allowed(&list, Some("shop"), Over::Http(verb), path);
            for path in ["/admin", "/admin/users", "/Admin/users/7"] {
                assert!(!http(&Method::GET, path) && http(&Method::POST, path), "{path}");
            }
            for path in ["/admin/status", "/admins/7", "/files/a/b"] {
                assert!(http(&Method::GET, path), "{path}");
            }
        }
    }

    #[test]
    fn grpc_names_have_case_and_no_verbs() {
        let list = list();
        assert!(allowed(&list, Some("shop"), Over::Grpc, "/pay.Api/Charge"));
        assert!(!allowed(&list, Some("shop"), Over::Grpc, "/pay.api/charge"));
    }

    #[test]
    fn defaults() {
        let get = Over::Http(&Method::GET);
        assert!(!allowed(&list(), Some("stranger"), get, "/orders/1"), "policies, no default");
        assert!(!allowed(&list(), None, get, "/orders/1"), "no caller proved");
        let open = AccessList::new(Some(Action::Allow), list().policies);
        assert!(allowed(&open, None, get, "/x"));
        assert!(!allowed(&open, Some("shop"), get, "/x"), "the policy's default comes first");
        assert!(allowed(&AccessList::default(), None, get, "/x"));

        let refusal = list().check(None, get, &CanonicalPath::parse("/x").unwrap()).unwrap_err();
        assert_eq!(refusal.operation, "/x");
        let mut elsewhere = caller("shop");
        elsewhere.namespace = "other".to_owned();
        let path = CanonicalPath::parse("/orders/1").unwrap();
        assert!(list().check(Some(&elsewhere), get, &path).is_err(), "another namespace");
    }

    #[test]
    fn patterns() {
        for (pattern, path, expected) in [
            ("/a", "/a", true),
            ("/a", "/ab", false),
            ("/a/*", "/a/b", true),
            ("/a/*", "/a/b/c", false),
            ("/a/**", "/a", true),
            ("/a/**", "/a/b/c", true),
            ("/*/b", "/a/b", true),
            ("/*/b", "/b", false),
            ("/a*c", "/abbc", true),
            ("/a*c*", "/abcbcd", true),
            ("/a*c", "/abcb", false),
            ("/*", "/", true),
            ("/", "/", true),
            ("/**", "/x/y", true),
        ] {
            assert_eq!(matches_path(pattern, path), expected, "{pattern} {path}");
        }
    }
}
