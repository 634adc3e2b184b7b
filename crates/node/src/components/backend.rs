//! Chooses a component's backend from its type, its address and the mode, before anything is opened.
//!
//! | type | `real` | `auto` | `embedded` |
//! |---|---|---|---|
//! | ours, in-memory, SQLite, local secret stores | served | served | served |
//! | outside store or broker, something listens there | outside | outside | embedded store |
//! | the same, silent loopback address | outside | embedded store, with a notice | embedded store, with a notice |
//! | the same, elsewhere | outside | outside | embedded store, with a notice |
//! | a type or block this build does not have | left out | left out | left out |
//! | any type that a pluggable component offers | outside | outside | as without it |
//!
//! *Outside* is the external system that the component names; without a connector or the companion for it, the start fails. A
//! component that asks for the [embedded store](EMBEDDED) always gets it. In `auto`, a [settled choice](super::stand_in)
//! comes before the table: a Redis that is briefly down must not be replaced by an empty store.
//!
//! A build without a connector's Cargo feature decides as the complete build does, and fails where that would go outside. So
//! one resource file never means different data in two builds.
//!
//! `ignoreErrors: true` turns "fails" into "left out", and `false` the other way round. What is left out is reported at the
//! start, and to every caller.

use crate::{blocks::BLOCKS, resources::is_in_dapr_home};
use outrigger_command::failure::{Exit, Failure};
use outrigger_connectors::{
    build_features,
    pluggable::{Offer, companion},
};
use outrigger_resources::{
    Component, spellings,
    type_catalog::{self, Block, HostPort, Provision},
};
pub(crate) use outrigger_server::factory::Backend;
use outrigger_server::factory::EMBEDDED;
use outrigger_settings::node::ComponentsMode;

/// The types with a connector that releases before 0.4 did not serve.
const LATE_CONNECTORS: [&str; 2] = ["pubsub.rabbitmq", "bindings.rabbitmq"];

/// Whether releases before 0.4 had nothing for this type. Their users have gone without it, or have served it from the embedded
/// store or from their own pluggable component, and such setups must keep working.
pub(crate) fn is_late_addition(type_name: &str) -> bool {
    companion::has_type(type_name)
        || LATE_CONNECTORS.iter().any(|known| known.eq_ignore_ascii_case(type_name))
}

/// Whether the runtime starts without `component` if that cannot be built, because releases before 0.4 have left it out.
pub(crate) fn is_optional(component: &Component) -> bool {
    let kind = &component.type_name;
    let was_required = type_catalog::find(kind)
        .is_some_and(|known| matches!(known.block, Block::State | Block::Pubsub));
    component.ignore_errors != Some(false) && is_late_addition(kind) && !was_required
}

/// The backend of a component, and a notice for the user if the type alone does not determine it.
type Decision = (Backend, Option<String>);

/// Why a component is not served.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Unserved {
    why: String,
    /// How to change the resource file or the build so that the component is served.
    instead: Option<String>,
}

impl Unserved {
    /// Whether the start must fail. By default it does for stores, which may hold data elsewhere, and for what a
    /// complete build would serve.
    pub(super) fn is_fatal(&self, component: &Component) -> bool {
        let by_default = self.instead.is_some() && !is_optional(component);
        component.ignore_errors.map_or(by_default, |ignored| !ignored)
    }

    /// The reason and the remedy, worded as the end of a sentence.
    pub(super) fn explanation(&self) -> String {
        match &self.instead {
            Some(instead) => format!("{}; {instead}", self.why),
            None => self.why.clone(),
        }
    }

    /// The startup failure for a component that is required.
    pub(super) fn into_failure(self, component: &Component) -> Failure {
        let Component { head, type_name, origin, .. } = component;
        let what =
            format!("component {} has the type {type_name}, which is not available", head.name);
        let failure = Failure::new("OUTR-0012", Exit::Usage, what).at(origin).why(self.why);
        let failure = match self.instead {
            Some(instead) => failure.help(instead),
            None => failure,
        };
        failure.help("or go without it: spec.ignoreErrors: true")
    }
}

/// What serves a component whose type names an external system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Choice {
    Embedded,
    External,
}

/// Facts about the environment that the choice may depend on.
pub(super) struct Lookups<'a> {
    /// Whether an address accepts connections. Called only when it matters.
    pub(super) listens: &'a dyn Fn(&HostPort) -> bool,
    /// What must serve this component, whether or not its server listens.
    pub(super) choice: Option<Choice>,
    /// The pluggable component that offers its type, or why one with the right name does not.
    pub(super) plugged: Option<Result<&'a Offer, &'a String>>,
    /// Whether the companion has its type.
    pub(super) has_companion: bool,
}

/// Chooses the backend of `component`, by the table in the module documentation.
pub(super) fn decide(
    component: &Component,
    mode: ComponentsMode,
    lookups: &Lookups<'_>,
) -> Result<Decision, Unserved> {
    if let Some(Ok(offer)) = lookups.plugged
        && mode != ComponentsMode::Embedded
        && !asks_for_embedded(component)
    {
        let name = &component.head.name;
        let kind = &component.type_name;
        let socket = &offer.socket;
        let socket = socket.display();
        let message = format!("{name} ({kind}) is served by the pluggable component at {socket}");
        return Ok((Backend::External, Some(message)));
    }

    let (backend, notice) = decide_in_complete_build(component, mode, lookups)?;
    match build_features::missing_for(&component.type_name) {
        Some(feature) if backend == Backend::External => {
            Err(Unserved { why: feature.cause(), instead: Some(feature.remedy()) })
        }
        Some(feature) => {
            let notice = notice.map(|notice| {
                format!(
                    "{notice}; to use that system, a build needs the feature `{}`",
                    feature.name()
                )
            });
            Ok((backend, notice))
        }
        None => Ok((backend, notice)),
    }
}

/// Why a sidecar does not serve the type of `component`, unless a pluggable component offers it.
#[must_use]
pub fn unsupported_type(component: &Component) -> Option<String> {
    if outrigger_server::middleware::TYPES.contains(&component.type_name.as_str()) {
        return None;
    }
    let has_companion = companion::has_type(&component.type_name);
    let lookups = Lookups { listens: &|_| false, choice: None, plugged: None, has_companion };
    decide(component, ComponentsMode::Real, &lookups).err().map(|unserved| unserved.why)
}

fn decide_in_complete_build(
    component: &Component,
    mode: ComponentsMode,
    lookups: &Lookups<'_>,
) -> Result<Decision, Unserved> {
    // A user's program that is down is not replaced: it may keep its data in another form.
    let is_taken =
        is_late_addition(&component.type_name) && matches!(lookups.plugged, Some(Err(_)));
    let has_connector = !is_taken
        && (lookups.has_companion || outrigger_connectors::has_connector(&component.type_name));
    let known = type_catalog::find(&component.type_name).map(|known| known.provision);
    let block = Block::of(&component.type_name);
    let is_store =
        matches!(block, Some(Block::State | Block::Pubsub | Block::Lock | Block::Configuration));
    let secrets = block == Some(Block::SecretStores);
    match known {
        Some(Provision::Engine | Provision::SingleFile) if is_store || secrets => {
            Ok((Backend::Engine, None))
        }
        Some(Provision::Memory) if is_store || secrets => Ok((Backend::Memory, None)),
        Some(Provision::Local)
            if secrets || BLOCKS.factory_naming(&component.type_name).is_some() =>
        {
            Ok((Backend::Local, None))
        }
        _ if has_connector && !is_store => Ok((Backend::External, None)),
        _ if is_store && (known.is_some() || has_connector || mode == ComponentsMode::Embedded) => {
            decide_external(component, mode, lookups, has_connector)
        }
        _ => {
            let why = lookups.plugged.and_then(Result::err).cloned();
            let why = why.unwrap_or_else(|| match known {
                Some(_) => "this build does not serve that type".to_owned(),
                None => "this build does not serve that type, and no pluggable component offers it"
                    .to_owned(),
            });
            // To go without it would switch encryption off.
            let encrypts_workflows =
                block == Some(Block::Workflow) && component.entry("primaryEncryptionKey").is_some();
            let instead = encrypts_workflows.then(|| "use the type workflow.outrigger".to_owned());
            Err(Unserved { why, instead })
        }
    }
}

fn decide_external(
    component: &Component,
    mode: ComponentsMode,
    lookups: &Lookups<'_>,
    has_connector: bool,
) -> Result<Decision, Unserved> {
    let Component { head, type_name, .. } = component;
    let embedded = |why: &str| {
        let message =
            format!("{} ({type_name}) is served from the embedded store: {why}", head.name);
        Ok((Backend::Engine, Some(message)))
    };
    let addresses = type_catalog::addresses(component);
    let stays_external = has_connector && lookups.choice == Some(Choice::External);
    let (why, place) = match mode {
        ComponentsMode::Embedded => return embedded("--components=embedded"),
        _ if asks_for_embedded(component) => {
            return embedded(&format!("its entry {EMBEDDED} says so"));
        }
        ComponentsMode::Real => (String::new(), addresses.first()),
        ComponentsMode::Auto => {
            let remote = addresses.iter().find(|address| !address.is_loopback());
            let taken = || addresses.iter().find(|address| (lookups.listens)(address));
            match (addresses.first(), remote) {
                (None, _) => ("its address is not written in the file, and ".to_owned(), None),
                (_, Some(remote)) => (format!("it points at {remote}, and "), Some(remote)),
                (Some(first), None) => match taken() {
                    Some(taken) => (format!("something listens at {taken}, and "), Some(taken)),
                    None if stays_external => (String::new(), Some(first)),
                    None if lookups.choice == Some(Choice::Embedded) => {
                        return embedded(&format!(
                            "nothing listens at {first}; to use a server there later, add the entry {EMBEDDED}: \"false\""
                        ));
                    }
                    None => return embedded(&format!("nothing listens at {first}")),
                },
            }
        }
    };
    if lookups.choice == Some(Choice::Embedded) {
        return embedded(&format!(
            "it stays there until you move its data and add the entry {EMBEDDED}: \"false\""
        ));
    }
    if has_connector {
        let place = place.map_or_else(|| "the system it names".to_owned(), ToString::to_string);
        let message = format!("{} ({type_name}) is served by {place}", head.name);
        return Ok((Backend::External, Some(message)));
    }
    if is_in_dapr_home(&component.origin) && mode == ComponentsMode::Auto {
        return embedded(
            "it comes from the home folder, and there is no connector for that system yet",
        );
    }

    if let Some(Err(why)) = lookups.plugged {
        let instead =
            "start that program; if it is no longer in use, it must leave no socket behind"
                .to_owned();
        return Err(Unserved { why: why.clone(), instead: Some(instead) });
    }

    let why = format!("{why}this build has no connector for that system yet");
    let instead = format!(
        "to keep its data in the embedded store, write `type: {}.outrigger`, or start with --components=embedded",
        component.block()
    );
    Err(Unserved { why, instead: Some(instead) })
}

fn asks_for_embedded(component: &Component) -> bool {
    embedded_entry(component) == Some(true)
}

/// The value of the entry [`EMBEDDED`], if it is written in the file.
pub(super) fn embedded_entry(component: &Component) -> Option<bool> {
    spellings::switch(component.literal(EMBEDDED)?).ok()
}

#[cfg(test)]
mod tests {
    use super::{Backend, Lookups, decide};
    use outrigger_resources::{Body, Component};
    use outrigger_settings::node::ComponentsMode::{self, Auto, Embedded, Real};
    use std::path::Path;

    const LISTENS: Lookups<'static> =
        Lookups { listens: &|_| true, choice: None, plugged: None, has_companion: false };

    fn component(kind: &str, setting: &str, value: &str) -> Component {
        let text = format!(
            "apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata:\n  name: c\nspec:\n  type: {kind}\n  version: v1\n  \
             metadata:\n  - name: {setting}\n    value: {value}\n"
        );
        let (found, issues) = outrigger_resources::parse(Path::new("c.yaml"), text.as_bytes());
        assert!(issues.is_empty(), "{issues:?}");
        match found.into_iter().next().map(|resource| resource.body) {
            Some(Body::Component(component)) => *component,
            other => panic!("{other:?}"),
        }
    }

    fn serving(
        kind: &str,
        host: &str,
        mode: ComponentsMode,
        listens: bool,
    ) -> Option<(Backend, bool)> {
        let setting = match kind {
            "pubsub.kafka" => "brokers",
            "state.memcached" => "hosts",
            _ => "redisHost",
        };
        let lookups = Lookups { listens: &|_| listens, ..LISTENS };
        let decided = decide(&component(kind, setting, host), mode, &lookups);
        decided.map(|(backend, message)| (backend, message.is_some())).ok()
    }

    #[test]
    fn backends_follow_the_documented_table() {
        let here = "localhost:6379";
        let remote = "redis.example.com:6379";
        assert_eq!(serving("state.in-memory", here, Real, false), Some((Backend::Memory, false)));
        assert_eq!(serving("state.sqlite", here, Real, false), Some((Backend::Engine, false)));
        assert_eq!(
            serving("secretstores.local.env", here, Real, false),
            Some((Backend::Local, false))
        );
        assert_eq!(serving("state.redis", here, Real, false), Some((Backend::External, true)));
        assert_eq!(serving("state.redis", here, Auto, false), Some((Backend::Engine, true)));
        assert_eq!(serving("state.redis", here, Auto, true), Some((Backend::External, true)));
        assert_eq!(serving("state.memcached", here, Real, false), None);
        assert_eq!(serving("state.memcached", here, Auto, false), Some((Backend::Engine, true)));
        assert_eq!(serving("state.memcached", here, Auto, true), None);
        assert_eq!(
            serving("pubsub.kafka", "127.0.0.1:9092", Auto, false),
            Some((Backend::Engine, true))
        );
        assert_eq!(serving("state.redis", remote, Auto, false), Some((Backend::External, true)));
        assert_eq!(serving("state.memcached", remote, Auto, false), None);
        assert_eq!(serving("state.redis", remote, Embedded, true), Some((Backend::Engine, true)));
        assert_eq!(serving("bindings.cron", here, Real, false), Some((Backend::Local, false)));
        assert_eq!(serving("bindings.wasm", here, Auto, false), None);
        assert_eq!(serving("state.mine", here, Auto, false), None);
    }

    #[test]
    fn an_unserved_component_names_the_remedy() {
        let memcached = component("state.memcached", "hosts", "localhost:6379");
        let unserved = decide(&memcached, Auto, &LISTENS).unwrap_err();
        assert!(unserved.explanation().contains("localhost:6379"), "{unserved:?}");
        assert!(unserved.explanation().contains("write `type: state.outrigger`"), "{unserved:?}");
        assert!(unserved.is_fatal(&memcached));
        assert_eq!(unserved.into_failure(&memcached).code(), "OUTR-0012");
        let mut wasm = component("bindings.wasm", "url", "file://a.wasm");
        let unserved = decide(&wasm, Real, &LISTENS).unwrap_err();
        assert!(!unserved.is_fatal(&wasm));
        wasm.ignore_errors = Some(false);
        assert!(unserved.is_fatal(&wasm));
    }
}
