//! The ranges of time and selections of edges that requests name.

use crate::{
    history::Resolution,
    messages::{EdgeQuery, SpanQuery},
    objective::Objective,
    traces::serving_app,
};
use outrigger_kernel::Wall;
use outrigger_server::{
    Host,
    clock::past,
    errors::{Fault, malformed},
    http::query::Parameter,
    observation::EdgeKind,
};

/// A selection of edges; what is `None` does not restrict it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Selection<'a> {
    app: Option<&'a str>,
    served_by: Option<&'a str>,
    kind: Option<EdgeKind>,
    target: Option<&'a str>,
    operation: Option<&'a str>,
    slo: Option<&'a Objective>,
}

impl<'a> Selection<'a> {
    fn new(kind: &Parameter<EdgeKind>, texts: [&'a Parameter; 4]) -> Result<Self, Fault> {
        let kind = kind.get().map(|word| serde_json::from_value(word.into())).transpose();
        let kind = kind.map_err(|error| malformed(&format!("kind: {error}")))?;
        let [app, served_by, target, operation] = texts.map(Parameter::get);
        Ok(Self { app, served_by, kind, target, operation, slo: None })
    }

    pub(super) fn has_edge(mut self, app: &str, edge: &crate::tables::Edge) -> bool {
        // A gateway serves what it passes on.
        if edge.is_of_gateway && self.served_by == Some(app) {
            self.served_by = None;
        }
        self.has(app, edge.kind(), &edge.target, &edge.operation)
    }

    pub(crate) fn has(&self, app: &str, kind: EdgeKind, target: &str, operation: &str) -> bool {
        self.app.is_none_or(|wanted| wanted == app)
            && self.served_by.is_none_or(|wanted| server(app, kind, target) == Some(wanted))
            && self.kind.is_none_or(|wanted| wanted == kind)
            && self.target.is_none_or(|wanted| wanted == target)
            && self.operation.is_none_or(|wanted| wanted == operation)
            && self.slo.is_none_or(|objective| objective.watches(app, kind, target, operation))
    }
}

/// The app that serves an edge. A workflow is left out, since it mostly waits, and its activities count.
pub(super) fn server<'a>(app: &'a str, kind: EdgeKind, target: &'a str) -> Option<&'a str> {
    if kind == EdgeKind::Workflow { None } else { serving_app(app, kind, target) }
}

impl EdgeQuery {
    /// `slo` is the one that the query names.
    pub(super) fn selection<'a>(
        &'a self,
        slo: Option<&'a Objective>,
    ) -> Result<Selection<'a>, Fault> {
        let texts = [&self.app, &self.served_by, &self.target, &self.operation];
        Ok(Selection { slo, ..Selection::new(&self.kind, texts)? })
    }
}

impl SpanQuery {
    pub(crate) fn selection(&self) -> Result<Selection<'_>, Fault> {
        Selection::new(&self.kind, [&self.app, &self.served_by, &self.target, &self.operation])
    }
}

/// A range of time that begins with an interval of its resolution.
#[derive(Clone, Copy, Debug)]
pub(super) struct Range {
    pub(super) step: Resolution,
    pub(super) from_ms: u64,
    pub(super) to_ms: u64,
}

impl Range {
    /// The range from `since` to `until`, as far as counts are kept.
    pub(super) fn parse(host: &Host, since: &Parameter, until: &Parameter) -> Result<Self, Fault> {
        let world = &*host.world;
        let Wall(now_ms) = host.world.wall();
        let Wall(from_ms) = past(world, since.get().unwrap_or("15m"))?;
        let Wall(to_ms) = until.get().map_or(Ok(Wall(now_ms)), |until| past(world, until))?;
        if from_ms > to_ms {
            return Err(malformed("since is later than until"));
        }
        let step = Resolution::reaching(now_ms.saturating_sub(from_ms));
        let from_ms = step.start_of(from_ms.clamp(now_ms.saturating_sub(step.kept_ms()), now_ms));
        // An interval that the range ends in is read whole.
        let to_ms = (step.start_of(to_ms) + step.step_ms()).min(now_ms + 1).max(from_ms);
        Ok(Self { step, from_ms, to_ms })
    }
}
