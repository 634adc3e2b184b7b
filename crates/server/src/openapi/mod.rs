//! The OpenAPI 3.1 document, generated from the typed routes of all blocks.

mod generators;

pub use crate::http::document::{Document, Responses};

use crate::{
    Blocks, Description,
    errors::{ErrorBody, Fault},
    http::{
        Exchange, Request,
        answer::{Answer, Json},
        call::Operation,
        json::Any,
        query::Parameters,
        route::{Access, Route},
    },
    names,
};
use http::Method;
use schemars::generate::SchemaSettings;
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;

const INTRODUCTION: &str = "The HTTP API of Outrigger. Where a route is Dapr's, so is its behaviour. Most request bodies are \
    read leniently: field names in any case, and null for an absent field; many refuse an unknown field. \
    Query parameters called `metadata.NAME` are \
    request metadata. A path that matches no route is a call of the app that the header `dapr-app-id` names.";

/// The methods that are listed for a route that takes any.
const USUAL_METHODS: &[Method] =
    &[Method::POST, Method::GET, Method::PUT, Method::PATCH, Method::DELETE];

crate::routes! {
    /// Returns this document.
    GetOpenApi: Read GET ALPHA1 "openapi.json" {
        api: "metadata",
        answer: Json<Any>,
        handler: get,
    }
}

async fn get(x: &Exchange<'_>, _: Request<'_, GetOpenApi>) -> Result<Json<Any>, Fault> {
    Ok(Json(of(x.host.blocks)))
}

/// The document for `blocks`.
#[must_use]
pub fn of(blocks: &Blocks) -> Value {
    let settings = SchemaSettings::draft2020_12()
        .with(|settings| settings.definitions_path = "/components/schemas".into());
    let mut document = Document {
        requests: settings
            .clone()
            .with(|settings| settings.inline_subschemas = true)
            .into_generator(),
        responses: settings.for_serialize().into_generator(),
        paths: Map::new(),
        block: "",
    };

    let error =
        json!({ names::JSON: { "schema": document.responses.subschema_for::<ErrorBody>() } });
    let mut shared = json!({
        "Error": { "description": "An error. `outrigger explain CODE` gives the remedy for its code.", "content": error },
        "Unauthorized": { "description": "The API token is missing or wrong, or middleware refuses the request.", "content": error },
    });
    shared["Unauthorized"]["content"]["text/plain"] = json!({});
    for block in blocks.descriptions() {
        document.block = block.name;
        shared[format!("{}.500", block.name)] =
            json!({ "description": server_errors(&block), "content": error });
        block
            .routes
            .iter()
            .copied()
            .flatten()
            .for_each(|route| (route.document)(route, &mut document));
    }

    let token = |name| json!({ "type": "apiKey", "in": "header", "name": name });
    let mut whole = json!({
        "openapi": "3.1.0",
        "info": { "title": "Outrigger", "version": env!("CARGO_PKG_VERSION"), "description": INTRODUCTION },
        "servers": [{ "url": "http://localhost:3500" }],
        "security": [{}, { "apiToken": [] }],
        "paths": document.paths,
        "components": {
            "schemas": document.responses.take_definitions(true),
            "responses": shared,
            "securitySchemes": { "apiToken": token(names::API_TOKEN), "adminToken": token(names::ADMIN_TOKEN) },
        },
    });
    generators::adapt(&mut whole);
    whole
}

/// Says which codes of a block have the status 500.
fn server_errors(block: &Description) -> String {
    let codes: BTreeSet<&str> =
        block.errors.iter().filter(|entry| entry.http == 500).map(|entry| entry.code).collect();
    let codes = Vec::from_iter(codes).join(", ");
    let usual = "The runtime or a component has failed.";
    if codes.is_empty() {
        return usual.to_owned();
    }
    format!(
        "{usual} Its codes are {codes}. With those that are Dapr's, a mistake in the request has this status wherever it has in Dapr."
    )
}

impl Document {
    /// Adds the operation `O`.
    pub fn add<O: Operation>(&mut self, route: &Route) {
        let mut parameters = O::Query::document(self);
        let header = |name| json!({ "name": name, "in": "header", "schema": { "type": "string" } });
        parameters.extend(O::HEADERS.iter().map(header));
        let mut responses = Responses { generator: &mut self.responses, all: Map::new() };
        O::Answer::document(&mut responses);

        let mut operation = json!({ "responses": responses.all });
        if !O::MEDIA_TYPE.is_empty() {
            let schema = self.requests.subschema_for::<O::Json<'static>>();
            let body =
                if O::MEDIA_TYPE == names::JSON { json!({ "schema": schema }) } else { json!({}) };
            operation["requestBody"] = json!({ "content": { O::MEDIA_TYPE: body } });
        }

        self.complete(route, O::DESCRIPTION, &mut operation);
        self.insert(route, route.path, route.name, &parameters, &operation);
        if let Some((shorter, _)) =
            route.path.rsplit_once('/').filter(|(_, last)| last.ends_with("?}"))
        {
            self.insert(route, shorter, &format!("{}Default", route.name), &parameters, &operation);
        }
    }

    /// Adds what does not depend on the route's types.
    fn complete(&self, route: &Route, description: &str, operation: &mut Value) {
        let mut text = description.split_whitespace().collect::<Vec<_>>().join(" ");
        for version in route.versions.iter().skip(1) {
            text.push_str(&format!(" Also served under `/{version}`."));
        }

        let (summary, rest) = text.split_once(". ").unwrap_or((&text, ""));
        operation["summary"] = summary.trim_end_matches('.').into();
        if !rest.is_empty() {
            operation["description"] = rest.into();
        }

        operation["tags"] = json!([self.block]);
        operation["x-access"] = format!("{:?}", route.access).to_lowercase().into();
        match route.access {
            Access::Probe => operation["security"] = json!([]),
            Access::Owner | Access::Admin => {
                operation["security"] = json!([{}, { "apiToken": [] }, { "adminToken": [] }, { "apiToken": [], "adminToken": [] }])
            }
            Access::Read | Access::App => {}
        }

        let response_name = format!("{}.500", self.block);
        for (status, name) in
            [("401", "Unauthorized"), ("4XX", "Error"), ("500", &response_name), ("5XX", "Error")]
        {
            let response = &mut operation["responses"][status];
            if response.is_null() {
                *response = json!({ "$ref": format!("#/components/responses/{name}") });
            }
        }
    }

    /// Lists `operation` under `path`, once for each method.
    fn insert(&mut self, route: &Route, path: &str, id: &str, query: &[Value], operation: &Value) {
        let names = path.split('/').filter_map(|segment| segment.strip_prefix('{'));
        let parameters = names.map(|name| {
            let mut parameter = json!({
                "name": name.trim_end_matches(['}', '?', '*', '+']),
                "in": "path",
                "required": true,
                "schema": { "type": "string", "minLength": 1 },
            });
            if name.ends_with("+}") || name.ends_with("*}") {
                parameter["description"] = "It may contain slashes.".into();
            }
            parameter
        });

        let parameters: Vec<Value> = parameters.chain(query.iter().cloned()).collect();
        let path = format!(
            "/{}/{}",
            route.versions.first().unwrap_or(&""),
            path.replace(['?', '*', '+'], "")
        );
        let item = self.paths.entry(path).or_insert(Value::Null);
        let methods = if route.methods.is_empty() { USUAL_METHODS } else { route.methods };
        for (index, method) in methods.iter().enumerate() {
            let mut operation = operation.clone();
            operation["operationId"] =
                if index == 0 { id.into() } else { format!("{id}_{method}").into() };
            if !parameters.is_empty() {
                operation["parameters"] = parameters.clone().into();
            }
            item[method.as_str().to_lowercase()] = operation;
        }
    }
}
