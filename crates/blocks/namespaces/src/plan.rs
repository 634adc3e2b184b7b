//! The plan for creating a namespace: which datasets of the common range are its own.
//!
//! Keys of state and topics name no namespace. They are attributed by the apps that have left a trace, and where that is not enough, by
//! the operator.

use crate::{
    NamespaceError, catalog,
    leaving::Leaving,
    survey::{Extent, Rows, Survey, has_key_prefix, is_group_of},
    tables::{COMMON, Namespace},
};
use outrigger_calls::app_namespace;
use outrigger_coordination::Registry;
use outrigger_kernel::AppName;
use outrigger_keyspace::Space;
use outrigger_server::{
    Blocks,
    ownership::{Dataset, Mobility, Owner, Ownership},
};
use std::collections::BTreeMap;

/// What becomes of a dataset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Only the new namespace has it afterwards.
    Move,
    /// Both sides have it.
    Copy,
    /// It stays in the common range.
    Leave,
    /// The operator has to say.
    Undecided,
}

/// The operator's decision on the datasets that match `pattern`: a name, or the start of names and `*`.
#[derive(Clone, Debug)]
pub struct Choice {
    /// See the type.
    pub pattern: String,
    /// The decision.
    pub action: Action,
}

impl Choice {
    /// How closely it matches `name`, if at all.
    fn closeness(&self, name: &str) -> Option<usize> {
        match self.pattern.strip_suffix('*') {
            Some(start) => name.starts_with(start).then_some(start.len()),
            None => (self.pattern == name).then_some(usize::MAX),
        }
    }

    fn is_for_the_rest(&self) -> bool {
        self.pattern == "*"
    }
}

/// The datasets that are or may be those of a namespace.
#[derive(Debug, Default)]
pub struct Plan {
    /// Each with its size and what becomes of it.
    pub datasets: BTreeMap<Dataset, (Extent, Action)>,
    pub(crate) was_in_use: bool,
    /// The consumer groups of the shared datasets.
    groups: BTreeMap<String, Users>,
    /// Whether those are all their users. If not, both sides of a copied topic keep every group.
    knows_all_users: bool,
}

/// Whose apps are known to use something: those of the new namespace, or of others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Users {
    Own,
    Others,
    Both,
    Nobody,
}

/// Who has used the common range.
struct Traces<'a> {
    namespace: &'a str,
    own: Vec<AppName<'a>>,
    others: Vec<AppName<'a>>,
    /// Whether an app without a trace has certainly never run.
    are_complete: bool,
}

impl Traces<'_> {
    /// `None` for a dataset that is certainly another's.
    fn action(&self, dataset: &Dataset, extent: &Extent) -> Option<Action> {
        match (&dataset.owner, extent.mobility) {
            (Owner::Store, _) | (_, Mobility::Statistics | Mobility::Annotation) => None,
            (Owner::App(app), _) => {
                let app = AppName::from_storage_name(app);
                let is_own = app.is_in(self.namespace) && !app.id().is_empty();
                (is_own && !self.others.contains(&app)).then_some(Action::Move)
            }
            (Owner::Namespace(namespace), _) => {
                (namespace == self.namespace).then_some(Action::Move)
            }
            (Owner::KeyPrefix(prefix), _) => Some(self.action_by_prefix(prefix)),
            (Owner::Anyone, _) => Some(self.action_for_any()),
        }
    }

    fn action_by_prefix(&self, prefix: &str) -> Action {
        match self.users(|app| has_key_prefix(app, prefix)) {
            Users::Nobody => self.action_for_any(),
            // `NAMESPACE.APP` needs no record of the other apps.
            Users::Own if prefix.contains('.') => Action::Move,
            users => self.action_for(users),
        }
    }

    fn action_for_any(&self) -> Action {
        self.action_for(self.users(|_| true))
    }

    fn action_for(&self, users: Users) -> Action {
        match users {
            Users::Own if self.are_complete => Action::Move,
            Users::Others | Users::Nobody if self.are_complete => Action::Leave,
            _ => Action::Undecided,
        }
    }

    fn users(&self, uses_it: impl Fn(AppName<'_>) -> bool) -> Users {
        let any = |apps: &[AppName<'_>]| apps.iter().any(|app| uses_it(*app));
        match (any(&self.own), any(&self.others)) {
            (true, true) => Users::Both,
            (true, false) => Users::Own,
            (false, true) => Users::Others,
            (false, false) => Users::Nobody,
        }
    }
}

fn is_shared(dataset: &Dataset) -> bool {
    matches!(dataset.owner, Owner::KeyPrefix(_) | Owner::Anyone)
}

impl Plan {
    /// The plan for creating `name` in the whole `store` now.
    ///
    /// # Errors
    /// If the name is invalid, a choice matches nothing, or the store cannot be read.
    pub async fn make(
        store: &Space,
        blocks: &Blocks,
        name: &str,
        choices: &[Choice],
    ) -> Result<Self, NamespaceError> {
        Self::read(store, &mut Rows::of(store, COMMON, blocks).await?, name, choices).await
    }

    pub(crate) async fn read(
        store: &Space,
        rows: &mut Rows,
        name: &str,
        choices: &[Choice],
    ) -> Result<Self, NamespaceError> {
        catalog::check_new_name(name)?;
        let catalog = catalog::all(store).await?;
        let has_left =
            |namespace: &str| catalog.get(namespace).is_some_and(Namespace::has_left_common_range);
        let namespace = app_namespace(name);
        let leaving = Leaving::read(store, name).await?;
        let survey = Survey::read(rows).await?;
        let apps = survey.apps().into_iter().filter(|app| !has_left(app.namespace()));
        let (own_apps, others) = apps.partition(|app| leaving.contains(*app));
        let are_complete = has_left(name) || Registry::knows_all_apps(&*rows.snapshot).await?;
        let traces = Traces { namespace, own: own_apps, others, are_complete };
        let mut plan = Self {
            was_in_use: !are_complete || !traces.own.is_empty(),
            knows_all_users: are_complete,
            ..Self::default()
        };
        for (dataset, extent) in &survey.0 {
            if let Some(action) = traces.action(dataset, extent) {
                plan.datasets.insert(dataset.clone(), (extent.clone(), action));
            }
            for group in &extent.groups {
                plan.groups.insert(group.clone(), traces.users(|app| is_group_of(group, app.id())));
            }
        }
        plan.apply(choices)?;

        // A new namespace that takes nothing needs no list of what the others have.
        if !plan.was_in_use && plan.datasets.values().all(|(_, action)| *action == Action::Leave) {
            plan.datasets.clear();
        }
        Ok(plan)
    }

    /// A lone `*` decides only what is undecided. Other patterns overrule the traces too.
    fn apply(&mut self, choices: &[Choice]) -> Result<(), NamespaceError> {
        let mut unused = Vec::from_iter(choices.iter().filter(|choice| !choice.is_for_the_rest()));
        for (dataset, (extent, action)) in
            self.datasets.iter_mut().filter(|(dataset, _)| is_shared(dataset))
        {
            let name = dataset.to_string();
            unused.retain(|choice| choice.closeness(&name).is_none());
            // Waiting events are left behind only by name.
            let has_own_group = extent
                .groups
                .iter()
                .any(|group| matches!(self.groups.get(group), Some(Users::Own | Users::Both)));
            let leaves_the_rest =
                |choice: &Choice| choice.is_for_the_rest() && choice.action == Action::Leave;
            let closest = choices
                .iter()
                .filter(|choice| !(has_own_group && leaves_the_rest(choice)))
                .filter_map(|choice| Some((choice.closeness(&name)?, choice)))
                .max_by_key(|(closeness, _)| *closeness);
            if let Some((_, choice)) = closest
                && (*action == Action::Undecided || !choice.is_for_the_rest())
            {
                *action = choice.action;
            }
        }

        match unused.first() {
            Some(choice) => Err(NamespaceError::UnusedPattern(choice.pattern.clone())),
            None => Ok(()),
        }
    }

    /// Checks that it can be carried out.
    ///
    /// # Errors
    /// What the operator has to decide, or to decide differently.
    pub fn check(&self) -> Result<(), NamespaceError> {
        let mut with_payloads = BTreeMap::new();
        for (dataset, (extent, action)) in &self.datasets {
            if *action == Action::Move
                && let Some(group) =
                    extent.groups.iter().find(|group| self.is_group(dataset, group, Users::Others))
            {
                return Err(NamespaceError::ForeignGroup {
                    topic: dataset.to_string(),
                    group: group.clone(),
                });
            }
            match (action, extent.mobility) {
                (Action::Undecided, _) => return Err(NamespaceError::Undecided),
                (Action::Move | Action::Copy, Mobility::Fixed) => {
                    return Err(NamespaceError::Fixed(dataset.to_string()));
                }
                (_, Mobility::WithPayloads) => {
                    with_payloads.insert(dataset.to_string(), *action);
                }
                _ => {}
            }
        }

        let are_all = |action| with_payloads.values().all(|chosen| *chosen == action);
        if are_all(Action::Move) || are_all(Action::Leave) {
            return Ok(());
        }
        Err(NamespaceError::PayloadsSplit(Vec::from_iter(with_payloads.into_keys()).join(", ")))
    }

    fn is_group(&self, dataset: &Dataset, group: &str, of: Users) -> bool {
        is_shared(dataset) && self.groups.get(group) == Some(&of)
    }

    /// Whether the new range gets `row`. A group that nobody reads there would hold its topic's events for ever.
    pub(crate) fn takes(&self, row: &Ownership) -> bool {
        let is_foreign = self.knows_all_users
            && row
                .group
                .as_ref()
                .is_some_and(|group| self.is_group(&row.dataset, group, Users::Others));
        row.mobility == Mobility::Annotation
            || self.action(&row.dataset) != Action::Leave && !is_foreign
    }

    /// The names of the datasets and consumer groups that the common range loses.
    pub(crate) fn departing(&self) -> Vec<String> {
        let mut names = Vec::new();
        for (dataset, (extent, action)) in &self.datasets {
            let own_groups =
                extent.groups.iter().filter(|group| self.is_group(dataset, group, Users::Own));
            match action {
                Action::Move => names.push(dataset.to_string()),
                Action::Copy if self.knows_all_users => {
                    names.extend(own_groups.map(|group| dataset.name_of_group(group)))
                }
                Action::Copy | Action::Leave | Action::Undecided => {}
            }
        }
        names
    }

    pub(crate) fn action(&self, dataset: &Dataset) -> Action {
        self.datasets.get(dataset).map_or(Action::Leave, |(_, action)| *action)
    }
}

#[test]
fn without_a_complete_record_only_a_prefix_that_names_the_namespace_moves() {
    let own = vec![AppName::new("trial", "shop")];
    let mut traces = Traces { namespace: "trial", own, others: Vec::new(), are_complete: false };
    let prefixes = ["shop", "any", "trial.shop"];
    assert_eq!(
        prefixes.map(|prefix| traces.action_by_prefix(prefix)),
        [Action::Undecided, Action::Undecided, Action::Move]
    );
    traces.are_complete = true;
    assert_eq!(prefixes.map(|prefix| traces.action_by_prefix(prefix)), [Action::Move; 3]);
}
