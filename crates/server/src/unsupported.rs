//! Routes for APIs that are not implemented: each returns the error that clients expect of a runtime without that API.

use crate::{
    components::Components,
    errors::{Fault, catalogue},
    http::route::{ALPHA1, Route, unlisted},
};

pub(crate) static ROUTES: &[Route] = &[
    missing(ALPHA1, "subtlecrypto/{name+}", "SubtleCrypto"),
    missing(&["v1.0-alpha2", "v1.0-alpha1"], "conversation/{name+}", "Converse"),
];

const fn missing(
    versions: &'static [&'static str],
    path: &'static str,
    name: &'static str,
) -> Route {
    unlisted(versions, path, name, |x, _| {
        Box::pin(async { Err(fault(x.matched.route.name, &x.host.components.load())) })
    })
}

/// The error for an operation that has no handler, over HTTP or gRPC.
pub(crate) fn fault(operation: &str, components: &Components) -> Fault {
    let (entry, missing, block) = match operation {
        _ if operation.starts_with("Converse") => (
            &catalogue::CONVERSATION_NOT_FOUND,
            "there is no conversation component",
            "conversation.",
        ),

        _ => (&catalogue::UNIMPLEMENTED, "there is no such method", "workflow."),
    };

    let mut message = format!("{operation} cannot be served: {missing}");
    for ((kind, name), why) in &components.left_out {
        if kind.starts_with(block) {
            message.push_str(&format!("; {name} ({kind}) is left out, since {why}"));
        }
    }
    Fault::new(entry, message)
}
