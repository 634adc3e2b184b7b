//! Erases the [quotes] in the counts: the causes of failures, the paths of calls and the names of jobs.
//!
//! The numbers stay. Those of a path go to the operation `other` of its target, or to the name that an SLO has for the path.

use crate::{
    naming::OTHER,
    objective::{Objective, objectives},
    tables::{COUNTS, ERASURE, Edge, Edges, Erasure, SIZES},
};
use outrigger_kernel::StorageName;
use outrigger_keyspace::{Level, Record, Space, StoreFault, Write};
use outrigger_server::{
    observation::EdgeKind,
    quotes::{self, ERASED},
};

/// Erases the quotes of all that has been counted so far, also of what a runtime has yet to write.
pub(crate) async fn erase(space: &Space) -> Result<(), StoreFault> {
    let snapshot = space.snapshot(Level::Linearizable).await?;
    let objectives = objectives(&*snapshot).await?;
    drop(snapshot);

    // Every commit of counts reads this row. So it either comes before the scan, or erases its own quotes.
    let value = Erasure { time_ms: space.now().0 }.encode_record();
    space
        .write_making_room(vec![Write::Put { key: ERASURE.key(&()), value, expires_at: None }])
        .await?;
    let erase = |(_, _, app): &(u64, u64, StorageName), row: &mut Edges| {
        row.edges = erased(&row.edges, u64::MAX, app, &objectives);
    };
    let resize = |(step, start_ms, _): &(u64, u64, StorageName), delta| {
        Some(Write::Add { key: SIZES.key(&(*step, *start_ms)), delta })
    };
    quotes::erase_in(space, &COUNTS, COUNTS.range(&()), erase, resize).await
}

/// The `edges` of `app`, without the quotes of those that were first counted up to `until_ms`.
pub(crate) fn erased(
    edges: &[Edge],
    until_ms: u64,
    app: &StorageName,
    objectives: &[Objective],
) -> Vec<Edge> {
    let mut merged = Vec::<Edge>::new();
    for mut edge in edges.iter().cloned() {
        if edge.counts.first_ms <= until_ms {
            erase_edge(&mut edge, app, objectives);
        }

        let is_same = |existing: &&mut Edge| {
            existing.kind == edge.kind
                && existing.target == edge.target
                && existing.operation == edge.operation
        };
        match merged.iter_mut().find(is_same) {
            Some(existing) => {
                existing.is_partial |= edge.is_partial;
                existing.merge(&edge);
            }
            None => merged.push(edge),
        }
    }
    merged
}

fn erase_edge(edge: &mut Edge, app: &StorageName, objectives: &[Objective]) {
    let counts = &mut edge.counts;
    let examples = [&mut counts.last_failure, &mut counts.last_degraded, &mut counts.last_resent];
    for example in examples.into_iter().flatten().filter(|example| !example.cause.is_empty()) {
        ERASED.clone_into(&mut example.cause);
    }

    // The other kinds have operations that are written in code, such as the type of an event.
    if !matches!(edge.kind(), EdgeKind::Call | EdgeKind::Job) {
        return;
    }
    if let Some(name) = name_for_slos(edge, app, objectives) {
        edge.operation = name;
    } else {
        OTHER.clone_into(&mut edge.operation);
        edge.is_partial = false;
    }
}

/// The name that an SLO gives to the operation of `edge`. Of several, the one under which most of its SLOs still find it.
fn name_for_slos(edge: &Edge, app: &StorageName, objectives: &[Objective]) -> Option<String> {
    let watches = |slo: &Objective, operation: &str| {
        slo.operation.is_some() && slo.watches(app, edge.kind(), &edge.target, operation)
    };
    let watching = Vec::from_iter(objectives.iter().filter(|slo| watches(slo, &edge.operation)));
    let name_of = |slo: &&Objective| match (slo.path(), edge.operation.split_once('/')) {
        // An SLO may leave out the method.
        (Some(path), Some((method, _))) => Some(format!("{method}{path}")),
        _ => slo.operation.clone(),
    };
    let names = watching.iter().filter_map(name_of);
    names.max_by_key(|name| watching.iter().filter(|slo| watches(slo, name)).count())
}
