//! [`Scoping`]: whether the names that a component has in an external system include the namespace.
//!
//! That can depend on whether the namespace was created, which only the store knows. A runtime starts while its store is down, so the
//! answer may come later. Until then, the operations that need such a name fail, and all others are served.

use crate::{
    Component, Components,
    factory::{Assembly, Spec, unusable},
    placement::{Isolation, Placement, PlacementWatch},
};
use outrigger_command::failure::{Exit, Failure};
use std::sync::Arc;

const SETTING: &str = "namespaceScoped";
const REMEDY: &str = "set namespaceScoped to false for the names that all namespaces share, or to true for names with the namespace";

/// Whether a component's names include the namespace. Unless they never do, it is among the [`Components`], under that component's name.
#[derive(Debug)]
pub struct Scoping(Source);

#[derive(Debug)]
enum Source {
    Always,
    Placement(PlacementWatch),
}

impl Component for Scoping {}

/// Why the names of a component are not known.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Undecided {
    /// The store has not been reached yet.
    #[error(
        "its names depend on whether the namespace was created, and the store has not been reached yet; to avoid that, {REMEDY}"
    )]
    StoreUnreached,
    /// There may be data under both names.
    #[error(
        "its data may be stored with or without the namespace, which may have been in use before it was created; {REMEDY}"
    )]
    Ambiguous,
}

impl Undecided {
    /// As the failure of a command or a start that needs `component`.
    #[must_use]
    pub fn into_failure(self, component: &str) -> Failure {
        Failure::new(
            Placement::NEEDED,
            Exit::Unavailable,
            format!("{component} cannot be used: {self}"),
        )
    }
}

impl Scoping {
    /// Whether the names of the component `name` include the namespace.
    ///
    /// # Errors
    /// If that is not known.
    pub fn applies_to(components: &Components, name: &str) -> Result<bool, Undecided> {
        components.of::<Self>().get(name).map_or(Ok(false), |scoping| scoping.applies())
    }

    /// Whether the names include the namespace. The answer never changes once there is one.
    ///
    /// # Errors
    /// If that is not known.
    pub fn applies(&self) -> Result<bool, Undecided> {
        let Source::Placement(placement) = &self.0 else { return Ok(true) };
        // Releases before 0.4 have ignored Dapr's namespace settings, so those take effect by themselves only in a new namespace.
        match placement.borrow().isolation {
            Isolation::Shared => Ok(false),
            Isolation::Isolated { was_in_use: false } => Ok(true),
            Isolation::Isolated { was_in_use: true } => Err(Undecided::Ambiguous),
            Isolation::Unknown => Err(Undecided::StoreUnreached),
        }
    }
}

impl Assembly<'_> {
    /// Records whether `things`, such as topics, get the namespace into their names in an external system; `None` if they never do.
    /// `is_asked_for` says whether the component has Dapr's setting for that.
    ///
    /// # Errors
    /// If there may be data under the other names, and the component does not say which names it wants.
    pub fn add_scoping(
        &mut self,
        spec: &Spec<'_>,
        things: &str,
        is_asked_for: bool,
    ) -> Result<Option<Arc<Scoping>>, Failure> {
        let source = match (spec.settings.switch(SETTING)?, self.service::<PlacementWatch>()) {
            (Some(true), _) => Source::Always,
            (None, Ok(placement)) if is_asked_for => Source::Placement(placement.clone()),
            _ => return Ok(None),
        };
        let scoping = Arc::new(Scoping(source));
        match scoping.applies() {
            Ok(true) | Err(Undecided::StoreUnreached) => {
                self.built.insert(spec.name.to_owned(), Arc::clone(&scoping));
                Ok(Some(scoping))
            }
            Ok(false) => {
                let warning = format!(
                    "{} has a namespace setting, but its {things} are shared by all namespaces. {SETTING}: true gives them new names with the namespace, and false confirms the present ones",
                    spec.name
                );
                self.warnings.push((Placement::NEEDED, warning));
                Ok(None)
            }
            Err(why @ Undecided::Ambiguous) => Err(unusable(spec.component, &why)),
        }
    }

    /// Whether `things` get the namespace into their names.
    ///
    /// # Errors
    /// If that is not known.
    #[deprecated = "use `add_scoping`, which does not need the store"]
    pub fn is_namespace_scoped(
        &mut self,
        spec: &Spec<'_>,
        things: &str,
        is_asked_for: bool,
    ) -> Result<bool, Failure> {
        let scoping = self.add_scoping(spec, things, is_asked_for)?;
        scoping
            .map_or(Ok(false), |scoping| scoping.applies())
            .map_err(|why| why.into_failure(spec.name))
    }
}
