//! Erases the [quotes] in the audit trail: the keys, ids and queries of its requests.
//!
//! Who has done what, and when, stays. So do the names of stores, topics, flags and the like.

use crate::tables::{AUDIT, Action};
use outrigger_keyspace::{Space, StoreFault};
use outrigger_server::{
    Blocks,
    http::route::Route,
    quotes::{self, ERASED},
};

/// The placeholders of routes that name a part of the system. Any other may name a person's data.
const PARTS: [&str; 13] = [
    "app",
    "component",
    "event",
    "flag",
    "group",
    "pubsub",
    "store",
    "subject",
    "target",
    "topic",
    "type",
    "verb",
    "version",
];
/// The routes in which `{name}` names a part of the system too. The name of a job, a reminder or an API key does not.
const WITH_NAMED_PARTS: [&str; 4] = ["console/", "sagas/", "slos/", "workflows/"];
/// No route has more placeholders.
const PLACEHOLDERS_MAX: usize = 8;

pub(crate) async fn erase(space: &Space, blocks: &'static Blocks) -> Result<(), StoreFault> {
    let erase = |_: &(u64,), action: &mut Action| action.request = erased(action, blocks);
    quotes::erase_in(space, &AUDIT, AUDIT.range(&()), erase, |_, _| None).await
}

/// How an action was asked for. The trail stores only the text of its request, so the kind is read from that.
enum Request<'a> {
    /// A command that rules on restored work. Of the commands, only these name an id.
    Ruling,
    /// Another command, or a gRPC call, whose body is not recorded.
    WithoutQuotes,
    Http {
        /// The method, which may have the name of an operator in front.
        head: &'a str,
        path: &'a str,
    },
}

impl<'a> Request<'a> {
    fn of(action: &'a Action) -> Self {
        let text = &action.request;
        let is_command = text.starts_with("outrigger ");
        if is_command && action.operation.ends_with("Restored") {
            return Self::Ruling;
        }
        if is_command || text.starts_with("gRPC ") {
            return Self::WithoutQuotes;
        }
        let Some((head, _)) = text.split_once(" /") else { return Self::WithoutQuotes };
        let path = text[head.len() + 1..].split('?').next().unwrap_or_default();
        Self::Http { head, path }
    }
}

/// The request of `action` without its quotes.
fn erased(action: &Action, blocks: &'static Blocks) -> String {
    match Request::of(action) {
        Request::Ruling => format!("outrigger restored {ERASED}"),
        Request::WithoutQuotes => action.request.clone(),
        Request::Http { head, path } => erased_http(head, path, blocks),
    }
}

fn erased_http(head: &str, path: &str, blocks: &'static Blocks) -> String {
    let method = head.rsplit(' ').next().unwrap_or_default();
    let matched = method.parse().ok().and_then(|method| blocks.routes().find(&method, path));
    let Some(matched) = matched else { return format!("{head} {ERASED}") };

    let values: [&str; PLACEHOLDERS_MAX] = matched.values();
    let mut values = values.into_iter();
    let version = path.split('/').nth(1).unwrap_or_default();
    let mut erased = format!("{head} /{version}");
    for segment in matched.route.path.split('/') {
        let shown = match segment.strip_prefix('{') {
            None => segment.to_owned(),
            Some(placeholder) => {
                let name = placeholder.trim_end_matches(['}', '?', '*', '+']);
                match values.next().unwrap_or_default() {
                    "" => continue,
                    value if names_a_part(matched.route, name) => value.to_owned(),
                    _ => format!("{{{name}}}"),
                }
            }
        };
        erased.push('/');
        erased.push_str(&shown);
    }
    erased
}

fn names_a_part(route: &Route, placeholder: &str) -> bool {
    PARTS.contains(&placeholder)
        || placeholder == "name"
            && WITH_NAMED_PARTS.iter().any(|prefix| route.path.starts_with(prefix))
}
