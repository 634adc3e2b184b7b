//! Kind `WorkflowAccessPolicy`: an allow list of what other apps may do with an app's workflows and activities.

use crate::{
    codes,
    fields::{Fields, Report, alternatives},
    issue::Issue,
    spellings::{Glob, nearest},
    value::Head,
};

/// The operations on a workflow that a rule can allow.
const OPERATIONS: [&str; 8] =
    ["schedule", "terminate", "raise", "pause", "resume", "purge", "get", "rerun"];

/// A policy of the apps in its scopes. Whatever no policy of such an app grants is denied to other apps.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WorkflowAccessPolicy {
    /// Name, namespace, labels and scopes.
    pub head: Head,
    /// `rules`.
    pub rules: Vec<WorkflowAccessRule>,
}

/// `rules[]`: what some callers may do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WorkflowAccessRule {
    /// `callers[].appID`.
    pub callers: Vec<String>,
    /// `workflows[]`: a [`Glob`] for the workflow's name, and the allowed operations.
    pub workflows: Vec<(String, Vec<&'static str>)>,
    /// `activities[].name`: a [`Glob`] each.
    pub activities: Vec<String>,
}

impl WorkflowAccessPolicy {
    pub(crate) fn read(report: &mut Report, fields: &mut Fields<'_>, head: Head) -> Self {
        let mut rules = Vec::new();
        if let Some(mut spec) = fields.object(report, "spec") {
            // An allow list has no other default.
            spec.choice(report, "defaultAction", &[("deny", ())]);
            rules = list(report, &mut spec, "rules", read_rule);
            spec.finish(report);
        }
        Self { head, rules }
    }
}

/// Reads each mapping of the list `name`.
fn list<T>(
    report: &mut Report,
    fields: &mut Fields<'_>,
    name: &'static str,
    read: fn(&mut Report, &mut Fields<'_>) -> T,
) -> Vec<T> {
    let entries = fields.objects(report, name).unwrap_or_default();
    let read_entry = |mut entry| {
        let value = read(report, &mut entry);
        entry.finish(report);
        value
    };
    entries.into_iter().map(read_entry).collect()
}

fn read_rule(report: &mut Report, rule: &mut Fields<'_>) -> WorkflowAccessRule {
    let callers = list(report, rule, "callers", |report, caller| caller.required(report, "appID"));
    let workflows = list(report, rule, "workflows", |report, workflow| {
        (read_name(report, workflow), read_operations(report, workflow))
    });
    let activities = list(report, rule, "activities", read_name);
    if callers.is_empty() {
        rule.missing(report, "callers");
    }

    if workflows.is_empty() && activities.is_empty() {
        let message = format!("{} has neither workflows nor activities", rule.path());
        report.error(codes::MISSING_FIELD, rule.position(), message);
    }
    WorkflowAccessRule { callers, workflows, activities }
}

fn read_name(report: &mut Report, entry: &mut Fields<'_>) -> String {
    // Every entry allows, so `action: deny` must not pass unnoticed.
    entry.choice(report, "action", &[("allow", ())]);
    let name = entry.required(report, "name");
    if let Err(bad) = Glob::parse(&name) {
        let message = format!("{}: {bad}", entry.path_of("name"));
        report.error(codes::BAD_VALUE, entry.position_of("name"), message);
    }
    name
}

fn read_operations(report: &mut Report, entry: &mut Fields<'_>) -> Vec<&'static str> {
    let written = entry.texts(report, "operations").unwrap_or_default();
    if written.is_empty() {
        entry.missing(report, "operations");
    }

    let canonical = |text: &String| {
        let operation = OPERATIONS.into_iter().find(|name| name.eq_ignore_ascii_case(text));
        if operation.is_none() {
            let path = entry.path_of("operations");
            let choices = alternatives(&OPERATIONS);
            let message = format!("{path} can have {choices}, not \"{text}\"");
            let origin = report.origin(entry.position_of("operations"));
            let issue = Issue::error(codes::BAD_VALUE, origin, message);
            report.push(issue.did_you_mean(nearest(text, OPERATIONS)));
        }
        operation
    };
    written.iter().filter_map(canonical).collect()
}
