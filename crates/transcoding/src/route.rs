//! One binding of a gRPC method to an HTTP method and path, and how it puts a request message together.

use crate::{RuleError, Status, body, mask, parameters, status, template::Template};
use http::Method;
use prost_reflect::{DynamicMessage, FieldDescriptor, MessageDescriptor, MethodDescriptor, Value};

#[derive(Debug)]
pub(crate) struct Route {
    pub(crate) method: MethodDescriptor,
    /// Nothing stands for every HTTP method.
    pub(crate) verb: Option<Method>,
    pub(crate) template: Template,
    /// The fields that lead to what the body fills: none for `*`.
    body: Option<Vec<FieldDescriptor>>,
    /// The fields that lead to what the response shows.
    pub(crate) shown: Vec<FieldDescriptor>,
}

impl Route {
    pub(crate) fn all_of(method: &MethodDescriptor) -> Result<Vec<Self>, RuleError> {
        let options = method.options();
        let rule = options.extensions().find(|(option, _)| option.full_name() == "google.api.http");
        let Some(rule) = rule.and_then(|(_, rule)| rule.as_message()) else {
            let template = Template::parse(&grpc_path(method))?;
            let verb = Some(Method::POST);
            let body = Some(Vec::new());
            return Ok(vec![Self {
                method: method.clone(),
                verb,
                template,
                body,
                shown: Vec::new(),
            }]);
        };

        let more = rule.get_field_by_name("additional_bindings");
        let more = more.as_deref().and_then(Value::as_list).unwrap_or_default();
        let rules = [rule].into_iter().chain(more.iter().filter_map(Value::as_message));
        rules.map(|rule| Self::new(method, rule)).collect()
    }

    fn new(method: &MethodDescriptor, rule: &DynamicMessage) -> Result<Self, RuleError> {
        let text = |message: &DynamicMessage, name| {
            let value = message.get_field_by_name(name);
            value.as_deref().and_then(Value::as_str).unwrap_or_default().to_owned()
        };
        let pattern = rule.fields().find(|(field, _)| field.containing_oneof().is_some());
        let (verb, path) = match pattern.ok_or(RuleError::NoPath)? {
            (_, Value::Message(custom)) => (text(custom, "kind"), text(custom, "path")),
            (field, path) => {
                (field.name().to_uppercase(), path.as_str().unwrap_or_default().to_owned())
            }
        };

        let parsed = verb.parse().map_err(|_| RuleError::Method(verb.clone()))?;
        let template = Template::parse(&path)?;
        for (name, _) in &template.variables {
            fields(method.input(), name)?;
        }

        let within = |message, name: &str| match name {
            "" | "*" => Ok(Vec::new()),
            name => fields(message, name),
        };
        let body = Some(text(rule, "body")).filter(|name| !name.is_empty());
        Ok(Self {
            method: method.clone(),
            verb: (verb != "*").then_some(parsed),
            template,
            body: body.map(|name| within(method.input(), &name)).transpose()?,
            shown: within(method.output(), &text(rule, "response_body"))?,
        })
    }

    /// The path overrides the body, and the query fills only what belongs to neither.
    pub(crate) fn request(
        &self,
        variables: &[String],
        query: &str,
        json: &[u8],
        message_max: usize,
    ) -> Result<DynamicMessage, Status> {
        if self.method.is_client_streaming() {
            return Err(Status::new(
                status::UNIMPLEMENTED,
                "a method that takes a stream can be called only with gRPC",
            ));
        }

        let mut message = DynamicMessage::new(self.method.input());
        let mut taken = Vec::new();
        if let Some(fields) = &self.body {
            message = body::read(self.method.input(), fields, json, message_max)?;
            taken.push(fields.iter().map(FieldDescriptor::name).collect());
        }
        for ((name, _), raw) in self.template.variables.iter().zip(variables) {
            parameters::from_path(&mut message, name, raw).map_err(Status::invalid)?;
            taken.push(name.split('.').collect());
        }

        let body_fields = self.body.as_deref().unwrap_or_default();
        if !query.is_empty() && !self.body.as_ref().is_some_and(Vec::is_empty) {
            parameters::from_query(&mut message, query, &taken).map_err(Status::invalid)?;
            let subjects = || mask::subjects(&self.method, body_fields.last());
            mask::rename_all(&mut message, body_fields.first(), &subjects);
        }
        if self.verb == Some(Method::PATCH)
            && let Some(field) = body_fields.last()
        {
            mask::imply(&mut message, field, body::trimmed(json), message_max)?;
        }
        Ok(message)
    }
}

pub(crate) fn grpc_path(method: &MethodDescriptor) -> String {
    format!("/{}/{}", method.parent_service().full_name(), method.name())
}

/// The fields along a name such as `book.id`.
fn fields(message: MessageDescriptor, name: &str) -> Result<Vec<FieldDescriptor>, RuleError> {
    let mut within = Some(message.clone());
    let step = |part| {
        let field = within.take()?.get_field_by_name(part)?;
        within = parameters::single_message(&field);
        Some(field)
    };
    let fields: Option<_> = name.split('.').map(step).collect();
    fields.ok_or_else(|| RuleError::NoField {
        message: message.full_name().to_owned(),
        field: name.to_owned(),
    })
}
