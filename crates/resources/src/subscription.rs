//! Kind `Subscription`, both versions: which topic an app listens to, and on which path.

use crate::{
    codes,
    fields::{Fields, Report},
    issue::{Issue, Origin, Severity},
    mention::Noun,
    spellings::nearest,
    topic_pattern::{TopicPattern, is_topic_pattern},
    value::Head,
};
use std::{collections::BTreeMap, time::Duration};

/// A declared subscription. The older version's single `route` becomes [`Routes::default`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subscription {
    /// Name, namespace, labels and scopes.
    pub head: Head,
    /// `spec.pubsubname`.
    pub pubsub_name: String,
    /// `spec.topic`.
    pub topic: String,
    /// `spec.routes`, or `spec.route` of v1alpha1.
    pub routes: Routes,
    /// `spec.deadLetterTopic`; `None` when absent or empty.
    pub dead_letter_topic: Option<String>,
    /// `spec.metadata`.
    pub metadata: BTreeMap<String, String>,
    /// `spec.bulkSubscribe`, when it is enabled.
    pub bulk: Option<BulkSubscribe>,
    /// Where the document begins.
    pub origin: Origin,
}

/// Where events go: the first rule whose condition holds, else the default.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Routes {
    /// Rules in order.
    pub rules: Vec<RouteRule>,
    /// The path for events no rule matched; `None` drops them.
    pub default: Option<String>,
}

/// One rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RouteRule {
    /// A CEL expression over `event`. Not compiled here.
    pub condition: String,
    /// The app's path.
    pub path: String,
    /// The rule's position in its file.
    pub origin: Origin,
}

/// Delivery in batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BulkSubscribe {
    /// At most this many events in one batch (100).
    pub max_messages: u32,
    /// A batch waits at most this long to fill (1 s).
    pub max_wait: Duration,
}

impl Default for BulkSubscribe {
    fn default() -> Self {
        Self { max_messages: 100, max_wait: Duration::from_secs(1) }
    }
}

/// Which of the two versions a document is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SubscriptionVersion {
    /// One route.
    V1Alpha1,
    /// Routes by condition.
    V2Alpha1,
}

impl Subscription {
    pub(crate) fn read(
        report: &mut Report,
        fields: &mut Fields<'_>,
        head: Head,
        version: SubscriptionVersion,
    ) -> Option<Self> {
        let origin = report.origin(fields.position());
        let Some(mut spec) = fields.object(report, "spec") else {
            fields.missing(report, "spec");
            return None;
        };
        let subscription = Self {
            head,
            pubsub_name: spec.required(report, "pubsubname"),
            topic: spec.required(report, "topic"),
            routes: match version {
                SubscriptionVersion::V1Alpha1 => one_route(report, &mut spec),
                SubscriptionVersion::V2Alpha1 => routes(report, &mut spec),
            },
            dead_letter_topic: spec.string(report, "deadLetterTopic"),
            metadata: spec.text_map(report, "metadata").unwrap_or_default(),
            bulk: bulk(report, &mut spec),
            origin,
        };

        let topic = &subscription.topic;
        if is_topic_pattern(topic)
            && let Err(error) = TopicPattern::parse(topic)
        {
            let origin = report.origin(spec.position_of("topic"));
            let message = format!("{topic} {error}");
            let issue = Issue::new(Severity::Warning, codes::BAD_VALUE, origin, message);
            report.push(issue.remedy("Correct the pattern. Until then it gets no events."));
        }
        if let Err(placeholder) = consumer_id(&subscription.metadata) {
            let origin = report.origin(spec.position_of("metadata"));
            let message = format!("the consumerID {placeholder} has a placeholder, and is ignored");
            let issue = Issue::new(Severity::Warning, codes::BAD_VALUE, origin, message);
            report.push(issue.remedy("Placeholders work only in the consumerID of a component."));
        }

        spec.mention(report, "pubsubname", Noun::PUBSUB);
        let broker = Some(subscription.pubsub_name.as_str());
        // Scopes list the topics of a pattern, and not the pattern.
        if !is_topic_pattern(topic) {
            spec.mention_within(report, "topic", Noun::Topic, broker);
        }
        spec.mention_within(report, "deadLetterTopic", Noun::Topic, broker);
        misspelt_options(report, &spec);
        spec.finish_spec(report);
        Some(subscription)
    }
}

/// Warns about keys of `spec.metadata` that look like typos of Outrigger's options. Other keys are left to the broker.
fn misspelt_options(report: &mut Report, spec: &Fields<'_>) {
    for (key, position) in spec.key_positions("metadata") {
        let near = nearest(key, ["rawPayload", "dropUnmatched", "consumerID"])
            .filter(|near| !near.eq_ignore_ascii_case(key));
        if near.is_some() {
            let message = format!("spec.metadata.{key} is not known");
            let origin = report.origin(position);
            let issue = Issue::new(Severity::Warning, codes::UNKNOWN_FIELD, origin, message);
            report.push(issue.did_you_mean(near));
        }
    }
}

/// The consumer group that the `metadata` of a subscription names, if any.
///
/// # Errors
/// The value, if it has a placeholder such as `{uuid}`. Those are replaced only in components.
pub fn consumer_id(metadata: &BTreeMap<String, String>) -> Result<Option<&str>, &str> {
    let entry = metadata.iter().find(|(name, _)| name.eq_ignore_ascii_case("consumerID"));
    match entry.map(|(_, value)| value.trim()) {
        None | Some("") => Ok(None),
        Some(value) if value.contains('{') => Err(value),
        Some(value) => Ok(Some(value)),
    }
}

fn one_route(report: &mut Report, spec: &mut Fields<'_>) -> Routes {
    if spec.get("routes").is_some() {
        let message = "spec.routes has no effect in dapr.io/v1alpha1";
        let origin = report.origin(spec.position_of("routes"));
        let issue = Issue::new(Severity::Warning, codes::UNKNOWN_FIELD, origin, message);
        report.push(issue.remedy("Write apiVersion: dapr.io/v2alpha1, which has routes."));
    }
    Routes { rules: Vec::new(), default: Some(spec.required(report, "route")) }
}

fn routes(report: &mut Report, spec: &mut Fields<'_>) -> Routes {
    let mut routes = Routes::default();
    let Some(mut fields) = spec.object(report, "routes") else {
        match spec.text(report, "route") {
            Some(route) => {
                let message = "spec.route has no effect in dapr.io/v2alpha1, which has routes";
                let origin = report.origin(spec.position_of("route"));
                let issue = Issue::error(codes::MISSING_FIELD, origin, message);
                report.push(issue.remedy(format!("Write routes: {{default: {route}}}.")));
            }
            None => spec.missing(report, "routes"),
        }
        return routes;
    };
    routes.default = fields.string(report, "default");

    let mut catch_all = None;
    for mut rule in fields.objects(report, "rules").unwrap_or_default() {
        if catch_all.is_some() {
            let message = "this rule is never reached: an earlier one has no condition";
            report.warn(codes::NO_EFFECT, rule.position(), message);
        }

        let origin = report.origin(rule.position());
        let condition = rule.string(report, "match");
        let path = rule.required(report, "path");
        match condition {
            // A rule without a condition matches all remaining events.
            None => catch_all = catch_all.or(Some(path)),
            Some(_) if catch_all.is_some() => {}
            Some(condition) => routes.rules.push(RouteRule { condition, path, origin }),
        }
        rule.finish(report);
    }

    routes.default = catch_all.or(routes.default);
    if routes.rules.is_empty() && routes.default.is_none() {
        let message = "spec.routes leads nowhere: it has neither rules nor a default";
        report.error(codes::MISSING_FIELD, fields.position(), message);
    }
    fields.finish(report);
    routes
}

fn bulk(report: &mut Report, spec: &mut Fields<'_>) -> Option<BulkSubscribe> {
    let mut fields = spec.object(report, "bulkSubscribe")?;
    let mut bulk = BulkSubscribe::default();
    let enabled = fields.switch(report, "enabled").unwrap_or(false);

    // Zero is how the older files say "the default".
    match fields.integer(report, "maxMessagesCount", 0..=100_000_u32) {
        None | Some(0) => {}
        Some(count) => bulk.max_messages = count,
    }
    match fields.integer(report, "maxAwaitDurationMs", 0..=3_600_000_u64) {
        None | Some(0) => {}
        Some(millis) => bulk.max_wait = Duration::from_millis(millis),
    }
    fields.finish(report);
    enabled.then_some(bulk)
}
