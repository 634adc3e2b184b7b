//! The flags of a filter, and the pages of the instances that match it.

use super::conventions::{by_name, tag, usage};
use crate::api::{
    messages::ListedWorkflow,
    search::{FilterQuery, Filtered, ListWorkflows, PageQuery},
};
use outrigger_command::{
    client::Client,
    failure::{Exit, Failure},
    output,
};
use outrigger_server::http::Operation;

// The flags of a filter. A doc comment here would replace the help of the commands that flatten it.
#[derive(Clone, Debug, Default, clap::Args)]
pub(super) struct Search {
    /// Only instances in this state, such as running, or in one of several, such as failed,stalled.
    #[arg(long, short = 's', alias = "filter-status", value_name = "STATE")]
    pub(super) status: Option<String>,
    /// Only instances of this workflow.
    #[arg(long, short = 'w', alias = "filter-name", value_name = "WORKFLOW")]
    pub(super) name: Option<String>,
    /// Only instances with this tag.
    #[arg(long = "tag", value_name = "NAME=VALUE", value_parser = tag)]
    pub(super) tags: Vec<(String, String)>,
    /// Only instances created since this time: a timestamp, a date in UTC, or how long ago, such as 2h. For `failures`: failed since then.
    #[arg(long, short = 'm', alias = "filter-max-age", value_name = "TIME")]
    pub(super) since: Option<String>,
    /// Only instances created before this time. For `failures`: failed before then.
    #[arg(long, value_name = "TIME")]
    pub(super) until: Option<String>,
    /// Only instances with this custom status.
    #[arg(long, value_name = "TEXT")]
    pub(super) custom_status: Option<String>,
    /// Only instances that wait for this event, activity or child workflow.
    #[arg(long, value_name = "NAME")]
    pub(super) waiting_for: Option<String>,
    /// Only instances that have waited since this time, or longer.
    #[arg(long, value_name = "TIME")]
    pub(super) waiting_since: Option<String>,
    /// Only instances with an error of this type, such as KeyError.
    #[arg(long, value_name = "TYPE")]
    pub(super) error: Option<String>,
    /// Only instances whose error message contains this text.
    #[arg(long, value_name = "TEXT")]
    pub(super) error_text: Option<String>,
    /// Only instances whose error comes from this activity, child workflow or saga step.
    #[arg(long, value_name = "NAME")]
    pub(super) failed_step: Option<String>,
    /// Only instances with an error from this time or later.
    #[arg(long, value_name = "TIME")]
    pub(super) failed_since: Option<String>,
    /// Only instances with an error from before this time.
    #[arg(long, value_name = "TIME")]
    pub(super) failed_until: Option<String>,
    /// Only instances whose error has this cause, as `failures` prints it.
    #[arg(long, value_name = "ID")]
    pub(super) cause: Option<String>,
}

impl Search {
    /// The conditions, as a request has them. Fails if one would be lost.
    pub(super) fn conditions(&self) -> Result<FilterQuery, Failure> {
        let query = self.query();
        match self.tags.iter().find(|(name, value)| query.tags.0.get(name) != Some(value)) {
            Some((name, _)) => Err(usage(&format!("--tag {name} is given with two values")).help(
                "an instance must have all tags of a filter: run the command once for each value",
            )),
            None => Ok(query),
        }
    }

    pub(super) fn query(&self) -> FilterQuery {
        FilterQuery {
            tags: by_name(&self.tags),
            status: self.status.clone().into(),
            name: self.name.clone().into(),
            since: self.since.clone().into(),
            until: self.until.clone().into(),
            custom_status: self.custom_status.clone().into(),
            waiting_for: self.waiting_for.clone().into(),
            waiting_since: self.waiting_since.clone().into(),
            error: self.error.clone().into(),
            error_text: self.error_text.clone().into(),
            failed_step: self.failed_step.clone().into(),
            failed_since: self.failed_since.clone().into(),
            failed_until: self.failed_until.clone().into(),
            cause: self.cause.clone().into(),
        }
    }

    /// The same with `--since` and `--until` as times of failure, unless those have flags of their own.
    pub(super) fn by_time_of_failure(&self) -> Self {
        let mut search = self.clone();
        search.failed_since = search.failed_since.or_else(|| search.since.take());
        search.failed_until = search.failed_until.or_else(|| search.until.take());
        search
    }

    /// Whether no flag is given.
    pub(super) fn is_empty(&self) -> bool {
        self.query().text().is_empty()
    }
}

/// Prints the warnings of a response.
pub(super) fn warn(warnings: &[String]) {
    warnings.iter().for_each(|warning| output::note(&format!("Warning: {warning}.")));
}

/// Reads the instances that match, a page at a time.
pub(super) struct Pages {
    conditions: FilterQuery,
    /// As the API names it.
    order: &'static str,
    position: Position,
    /// Whether a page may lack the instances of a store that is down.
    accepts_gaps: bool,
    /// The warnings that have been printed. Most pages have the same.
    warnings: Vec<String>,
}

enum Position {
    Start,
    After(String),
    End,
}

impl Pages {
    pub(super) fn new(search: &Search, order: &'static str) -> Result<Self, Failure> {
        Ok(Self {
            conditions: search.conditions()?,
            order,
            position: Position::Start,
            accepts_gaps: false,
            warnings: Vec::new(),
        })
    }

    /// For pages that are only shown: a store that is down is then a warning, and no failure.
    pub(super) fn accepting_gaps(self) -> Self {
        Self { accepts_gaps: true, ..self }
    }

    pub(super) fn has_more(&self) -> bool {
        !matches!(self.position, Position::End)
    }

    /// Up to `limit` further instances. There may be none although more follow.
    pub(super) async fn next(
        &mut self,
        client: &Client,
        limit: usize,
    ) -> Result<Vec<ListedWorkflow>, Failure> {
        let after = match &self.position {
            Position::Start => None,
            Position::After(position) => Some(position.clone()),
            Position::End => return Ok(Vec::new()),
        };
        let page = PageQuery {
            order: Some(self.order.to_owned()).into(),
            limit: Some(limit).into(),
            after: after.into(),
            ..PageQuery::default()
        };

        let query = Filtered::new(self.conditions.clone(), page);
        let mut page = ListWorkflows::call(client, []).query(&query).send("workflows").await?;
        if !self.accepts_gaps && !page.unavailable_stores.is_empty() {
            let stores = page.unavailable_stores.join(", ");
            let failure =
                Failure::new("OUTR-0021", Exit::Unavailable, "not all instances can be listed");
            let failure = failure.why(format!("these workflow stores cannot be read: {stores}"));
            return Err(
                failure.help("try again when `outrigger workflow stores` shows that they respond")
            );
        }

        page.warnings.retain(|warning| !self.warnings.contains(warning));
        warn(&page.warnings);
        self.warnings.append(&mut page.warnings);
        self.position = page.next.map_or(Position::End, Position::After);
        Ok(page.workflows)
    }
}
