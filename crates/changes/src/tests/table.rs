//! Runs the two tables of the manual's page on changing components.

use super::{Case, DUE, database, record};
use crate::{
    Documents, IdleOutbox, Occasion, Outage, Partial, Record, Rule, SagaFinding, Setup, Until,
    Verdict,
    moves::{LeftBehind, Move, Obstacle, Stage, UncopiedChange},
};
use outrigger_kernel::StorageName;
use outrigger_resources::{Body, Resource, saga::API_VERSION};
use outrigger_server::queues::{CachedStore, Content, Place, Queue, Work};
use std::{collections::BTreeSet, path::Path};

const PAGE: &str = include_str!("../../../../docs/operate/changing-components.md");
const OUTBOX: Content = Content::Outbox(Place::Embedded);
const DELAYED: Content = Content::Delayed(Place::Embedded);
const LOW: &str = "event.data.order < 5000";
const HIGH: &str = "event.data.order >= 5000";

/// The cells of each row of the table whose header begins with `header`.
fn table(header: &str) -> Vec<Vec<&'static str>> {
    let lines = PAGE.lines().skip_while(|line| !line.starts_with(header)).skip(2);
    let rows = lines.take_while(|line| line.starts_with('|'));
    rows.map(|row| row.split('|').skip(1).map(str::trim).collect()).collect()
}

fn writes(store: &str, location_hash: Option<u64>) -> Content {
    let is_external = Some(location_hash.is_some());
    Content::Writes(CachedStore { name: store.to_owned(), location_hash, is_external })
}

/// The component `new` has the queue `old` with this `content`.
fn heir(case: Case, content: Content) -> Case {
    case.wanting("new", record(&[&Queue { name: "old".to_owned(), content }]))
}

fn parse(text: &str) -> Vec<Resource> {
    let (resources, issues) = outrigger_resources::parse(Path::new("a.yaml"), text.as_bytes());
    assert!(issues.is_empty(), "{issues:?}");
    resources
}

fn rabbitmq(entry: &str, of_subscription: &str) -> Vec<Resource> {
    parse(&format!(
        "apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata: {{name: bus}}\n\
         spec: {{type: pubsub.rabbitmq, version: v1, metadata: [{entry}]}}\n---\n\
         apiVersion: dapr.io/v2alpha1\nkind: Subscription\nmetadata: {{name: orders}}\n\
         spec: {{pubsubname: bus, topic: orders, routes: {{default: /a}}, metadata: {{{of_subscription}}}}}\n"
    ))
}

fn documents(resources: &[Resource]) -> Documents<'_> {
    Documents { applying: resources.iter().map(|it| &it.body).collect(), ..Documents::default() }
}

/// A broker, which is `external` or has a stand-in, gets an entry, and so does its subscription.
fn change_of_rabbitmq(external: bool, entry: &str, of_subscription: &str) -> Case {
    let mut components = outrigger_server::Components::default();
    components.registered.push(outrigger_server::Registered {
        name: "bus".to_owned(),
        type_name: "pubsub.rabbitmq".to_owned(),
        external,
        ..Default::default()
    });
    Setup::attach(&mut components, &documents(&rabbitmq("", "")), None);
    let wanted = Setup::of_documents(&documents(&rabbitmq(entry, of_subscription)));
    Case { before: Setup::of(&components), wanted, ..Case::default() }
}

fn moving(obstacle: Obstacle) -> Case {
    let Body::Component(component) = rabbitmq("", "").remove(0).body else { unreachable!() };
    let moving = Move { component: *component, app: StorageName::new("", "shop"), obstacle };
    Case::default().with(|case| case.facts.moves.push(moving))
}

fn leaving(left: LeftBehind, stage: Stage) -> Case {
    moving(Obstacle::Leaves(left, stage))
}

fn uncopied() -> LeftBehind {
    LeftBehind::Change(UncopiedChange { key: "k".to_owned(), is_deletion: false })
}

fn unhandled() -> LeftBehind {
    LeftBehind::Events { topic: "orders".to_owned(), group: "shop".to_owned() }
}

fn saga(finding: SagaFinding) -> Case {
    Case::default().with(|case| case.facts.sagas.push(finding))
}

fn renamed_saga(is_certain: bool) -> Case {
    let text = String::new;
    saga(SagaFinding::Renamed { former: text(), name: text(), hazard: text(), is_certain })
}

/// An outbox with events keeps its component, and loses the broker `bus`.
fn without_broker() -> Case {
    let idle_outbox = Some(IdleOutbox { name: "old".to_owned(), broker: "bus".to_owned() });
    Case::removal(OUTBOX, DUE).wanting("old", Record { idle_outbox, ..record(&[]) })
}

fn with_actors() -> Case {
    let case = Case::default().having("old", record(&[]));
    case.with(|case| case.before.actor_store = Some("old".to_owned()))
}

/// A pod goes from the sagas `before` to the `wanted` ones. All have the same steps and topic, and each has a name and a `when`.
fn part_with_sagas(before: &[(&str, &str)], wanted: &[(&str, &str)], partial: Partial) -> Case {
    let read = |(name, when): &(&str, &str)| {
        let text = format!(
            "apiVersion: {API_VERSION}\nkind: Saga\nmetadata: {{name: {name}}}\nscopes: [shop]\n\
             spec: {{triggers: [{{pubsub: bus, topic: orders, when: '{when}'}}], steps: [{{name: pause, wait: {{for: 1s}}}}]}}\n"
        );
        let Body::Workflow(saga) = parse(&text).remove(0).body else { unreachable!() };
        *saga
    };
    part(partial).with(|case| {
        case.before.workflows = before.iter().map(read).collect();
        case.wanted.workflows = wanted.iter().map(read).collect();
    })
}

fn part(partial: Partial) -> Case {
    Case::default().with(|case| case.facts.partial = Some(partial))
}

/// Actors would get the store `statestore` in place of `old`, while a component lags, and the components `changed` change.
fn part_with_actors(changed: &str) -> Case {
    let partial = Partial {
        changed: [changed.to_owned()].into(),
        lagging_component: Some("new".to_owned()),
        actor_store: Some("old".to_owned()),
        ..Partial::default()
    };
    part(partial).with(|case| case.wanted.actor_store = Some("statestore".to_owned()))
}

/// The component `old` is left out, as the component `changed` changes.
fn part_without_component(changed: &str) -> Case {
    let left_out = [("old".to_owned(), String::new())].into();
    part(Partial { changed: [changed.to_owned()].into(), left_out, ..Partial::default() })
}

fn released(case: &mut Case) {
    case.facts.released.push(case.facts.backlog[0].queue.clone());
}

/// Changes that the row which begins with these words describes.
fn examples(row: &str) -> Vec<Case> {
    let begins = |words| row.starts_with(words);
    if begins("You add or remove") {
        let moved = Record { place: Some(database("two")), ..record(&[]) };
        vec![
            Case::default().wanting("new", record(&[])),
            Case::default().having("old", record(&[])),
            Case::default().having("old", record(&[])).wanting("old", moved),
            change_of_rabbitmq(true, "{name: password, value: new}", "routingKey: a"),
            change_of_rabbitmq(false, "{name: queueType, value: quorum}", "queueType: quorum"),
            part_with_sagas(&[("old", LOW)], &[("old", LOW), ("new", HIGH)], Partial::default()),
            part_with_sagas(&[("old", LOW)], &[], Partial::default()),
            part_with_actors("statestore"),
            part_without_component("old"),
            part_without_component("other").having("old", record(&[])),
        ]
    } else if begins("Its work is [taken over]") {
        vec![
            Case::removal(OUTBOX, Work::Empty),
            heir(Case::removal(OUTBOX, DUE), OUTBOX),
            heir(Case::removal(writes("db", Some(1)), DUE), writes("db", Some(2))),
            heir(Case::removal(writes("db", Some(1)), DUE), writes("renamed", Some(1))),
        ]
    } else if begins("It has work, and you take the app out") {
        let removal = || Case::removal(OUTBOX, DUE);
        vec![
            without_broker().with(|case| case.wanted.withdrawn.extend(["bus".to_owned()])),
            removal().with(|it| it.wanted.withdrawn.extend(["old".to_owned()])),
            removal().with(|it| it.wanted.withdrawn_adoptions.extend(["old".to_owned()])),
        ]
    } else if begins("Its work is up to other apps") {
        vec![
            Case::removal(DELAYED, Work::OfOtherApps),
            Case::removal(Content::Locks, Work::OfOtherApps),
        ]
    } else if begins("It may have work, and its database") {
        vec![Case::removal(OUTBOX, Work::Unreachable)]
    } else if begins("Its work was left behind earlier") {
        vec![
            Case::removal(OUTBOX, DUE).running().with(released),
            without_broker().running().with(released),
        ]
    } else if begins("Its outbox has events, and loses its broker") {
        vec![without_broker()]
    } else if begins("Its outbox may have events") {
        let removal = Case::removal(Content::Outbox(database("one")), Work::Unseen);
        vec![heir(removal.clone(), Content::Outbox(database("two"))), removal.running()]
    } else if begins("You rename an external store") {
        let renamed = |work| Case::removal(Content::Locks, work).wanting("new", record(&[]));
        vec![renamed(Work::OfOtherApps), renamed(DUE).running()]
    } else if begins("It has delayed events") {
        let removal = || Case::removal(Content::Locks, DUE).running();
        let elsewhere = Record { place: Some(database("two")), ..record(&[]) };
        vec![
            Case::removal(DELAYED, DUE).running(),
            removal(),
            removal().wanting("new", elsewhere.clone()),
            removal().wanting("new", record(&[])).wanting("old", elsewhere),
        ]
    } else if begins("It has other work") {
        vec![
            Case::removal(OUTBOX, DUE).running(),
            // `new` has adopted the queue. The `old` that the files have now is one of another app.
            Case::removal(OUTBOX, DUE).running().with(|case| {
                let adopter = case.before.records.remove("old").unwrap();
                case.before.records.insert("new".to_owned(), adopter);
                case.wanted.withdrawn.insert("old".to_owned());
            }),
            Case::removal(writes("db", None), Work::Attended),
        ]
    } else if begins("It has work, and no runtime") {
        vec![
            Case::removal(OUTBOX, DUE),
            Case::removal(Content::Locks, DUE),
            Case::removal(Content::Locks, DUE).wanting("new", record(&[])),
            heir(Case::removal(DELAYED, DUE), Content::Delayed(Place::External(None))),
            heir(Case::removal(writes("db", Some(1)), DUE), writes("other", Some(2))),
            heir(Case::removal(writes("db", Some(1)), DUE), writes("db", None)),
        ]
    } else {
        examples_without_work(row)
    }
}

/// The same for the rows that are not about queues.
fn examples_without_work(row: &str) -> Vec<Case> {
    let begins = |words| row.starts_with(words);
    let strict = |case: &mut Case| case.facts.is_strict = true;
    let default = || Record { is_default: true, ..record(&[]) };
    if begins("Its server does not respond") {
        let outage = Outage { component: "db".to_owned(), why: String::new() };
        vec![Case::default().with(|case| case.facts.outages.push(outage))]
    } else if begins("You change an entry that defines") {
        vec![
            change_of_rabbitmq(true, "{name: queuetype, value: quorum}", ""),
            change_of_rabbitmq(true, "", "queueType: quorum"),
        ]
    } else if begins("You change an [MQTT") {
        let held = Outage { component: "bus".to_owned(), why: String::new() };
        vec![Case::default().with(|case| case.facts.held_sessions.push(held))]
    } else if begins("A default component") {
        let case = Case::default().wanting("old", default());
        let once_declared = |it: &mut Case| it.before.replaced_defaults.extend(["old".to_owned()]);
        vec![case.clone().having("old", record(&[])), case.with(once_declared)]
    } else if begins("Actors would get") {
        vec![with_actors(), with_actors().with(|it| it.wanted.actor_store = Some("new".to_owned()))]
    } else if begins("It leaves the embedded store") {
        vec![
            moving(Obstacle::NotAsked),
            moving(Obstacle::AppsRun).with(|case| case.facts.allows_leftovers = true),
            leaving(uncopied(), Stage::BeforeMove),
            leaving(uncopied(), Stage::AfterMove),
            leaving(unhandled(), Stage::BeforeMove),
            leaving(LeftBehind::NeverCopied, Stage::BeforeMove).with(strict),
        ]
    } else if begins("You rename a saga") {
        let conflict = saga(SagaFinding::Conflict(String::new()));
        vec![renamed_saga(true), renamed_saga(false).with(strict), conflict]
    } else if begins("You may have renamed a saga") {
        vec![saga(SagaFinding::Unchecked)]
    } else if begins("On Kubernetes, a resource may be half") {
        let old = ("old", LOW);
        let deleted = Partial { deleted_sagas: ["old".to_owned()].into(), ..Partial::default() };
        let missing = Partial { missing_saga: Some("new".to_owned()), ..Partial::default() };
        vec![
            part_with_sagas(&[old], &[old, ("new", LOW)], Partial::default()),
            part_with_sagas(&[old], &[old, ("new", HIGH)], deleted),
            part_with_sagas(&[old], &[], missing),
            part_with_actors("old"),
        ]
    } else if begins("On Kubernetes, the new version") {
        vec![part_without_component("old").having("old", record(&[]))]
    } else {
        panic!("the manual has a row without an example: {row}")
    }
}

/// Changes that go ahead although they resemble a row that does not, each with the rule that lets it.
fn exceptions() -> Vec<(Case, Rule)> {
    let allowed = |case: &mut Case| case.facts.allows_leftovers = true;
    vec![
        (Case::removal(OUTBOX, DUE).with(allowed), Rule::GivenUp),
        (Case::removal(OUTBOX, DUE).running().with(released), Rule::Released),
        (Case::removal(OUTBOX, Work::Unseen).with(released), Rule::Released),
        (leaving(uncopied(), Stage::BeforeMove).with(allowed), Rule::MoveLeavesRest),
        (leaving(unhandled(), Stage::AfterMove), Rule::MoveLeavesRest),
        (leaving(LeftBehind::NeverCopied, Stage::BeforeMove), Rule::MoveLeavesRest),
        (renamed_saga(false), Rule::SagaMayRepeat),
    ]
}

/// The rules of all examples of the manual's rows.
fn rules_of_rows() -> BTreeSet<Rule> {
    let cases = table("| change |").into_iter().flat_map(|row| examples(row[0]));
    cases.flat_map(|case| case.plan().steps).map(|step| step.rule).collect()
}

#[test]
fn each_change_gets_the_verdict_of_its_row() {
    for row in table("| change |") {
        for case in examples(row[0]) {
            assert_eq!(case.plan().verdict().to_string(), row[1], "{}: {case:#?}", row[0]);
        }
    }
    for (case, rule) in exceptions() {
        let plan = case.plan();
        assert!(plan.has(&[rule]) && plan.verdict() == Verdict::Apply, "{case:#?}");
    }
}

#[test]
fn each_rule_has_an_example() {
    let mut covered = rules_of_rows();
    covered.extend(exceptions().into_iter().map(|(_, rule)| rule));
    assert_eq!(Vec::from_iter(covered.iter().copied()), Rule::ALL);
    let covered: BTreeSet<_> = covered.iter().map(|rule| format!("{rule:?},")).collect();
    let source = include_str!("../rules.rs").lines();
    let variants = source.skip_while(|it| *it != "pub enum Rule {").take_while(|it| *it != "}");
    let variants = variants.map(str::trim).filter(|it| it.ends_with(',') && !it.starts_with('/'));
    assert_eq!(variants.map(str::to_owned).collect::<BTreeSet<_>>(), covered);
}

#[test]
fn each_process_waits_as_the_manual_says() {
    let new_pod = Occasion::NewPod { is_confirmed: false };
    let occasions = [Occasion::Start, Occasion::Reload, Occasion::RunningPod, new_pod];
    // The text below the table names these.
    let exceptions = [
        (Rule::ActorsMove, Occasion::Reload),
        (Rule::ActorsLoseStore, Occasion::Reload),
        (Rule::ActorsLoseStore, Occasion::RunningPod),
        (Rule::DefaultTakesOver, new_pod),
    ];

    let rows = table("| verdict |");
    for rule in rules_of_rows() {
        let row = rows.iter().find(|row| row[0] == rule.verdict().to_string()).unwrap();
        for (occasion, cell) in occasions.into_iter().zip(&row[1..]) {
            if *cell == "does not occur" {
                assert_eq!(rule.verdict(), Verdict::Wait(Until::ResourcesArrive));
                continue;
            }
            let is_held =
                ["waits", "fails"].contains(cell) && !exceptions.contains(&(rule, occasion));
            assert_eq!(occasion.is_held_by(rule), is_held, "{rule:?} at {occasion:?}");
        }
    }
}
