//! The operations of a document, with references followed and with what they inherit filled in.

use crate::{
    error::Cause,
    files::{At, Files},
    schemas::{Id, Importer, Purpose, Schemas},
    servers::Bases,
    typos,
};
use std::{collections::BTreeSet, path::Path};

const METHODS: [&str; 9] =
    ["get", "put", "post", "delete", "options", "head", "patch", "trace", "query"];
const LOCATIONS: [&str; 5] = ["path", "query", "querystring", "header", "cookie"];
/// The most operations, parameters, responses and media types together, however often references repeat them.
const ENTRIES_MAX: usize = 500_000;

/// Media types in lower case, and their schemas.
pub(crate) type Content = Vec<(String, Option<Id>)>;

#[derive(Debug)]
pub(crate) struct Operation {
    /// In upper case.
    pub(crate) method: String,
    /// A template, or the name of a webhook.
    pub(crate) path: String,
    pub(crate) is_webhook: bool,
    pub(crate) is_deprecated: bool,
    pub(crate) sunset: Option<String>,
    pub(crate) bases: Bases,
    pub(crate) request: Message,
    pub(crate) responses: Vec<(String, Message)>,
    /// Each set is a way to get in: the credentials and scopes that are needed together.
    pub(crate) security: Vec<BTreeSet<String>>,
}

/// A request, or a response, whose headers are its parameters.
#[derive(Debug, Default)]
pub(crate) struct Message {
    pub(crate) parameters: Vec<Parameter>,
    pub(crate) content: Content,
    pub(crate) requires_body: bool,
}

#[derive(Debug)]
pub(crate) struct Parameter {
    pub(crate) location: String,
    /// That of a header is in lower case.
    pub(crate) name: String,
    pub(crate) is_required: bool,
    pub(crate) may_be_empty: bool,
    /// A style, or the media type of a parameter with `content`.
    pub(crate) style: String,
    pub(crate) explodes: bool,
    pub(crate) schema: Option<Id>,
}

impl Parameter {
    pub(crate) fn place(&self) -> String {
        format!("{}.{}", self.location, self.name)
    }
}

/// Reads the document at `path` and adds its schemas to `schemas`.
pub(crate) fn read(
    files: &Files,
    path: &Path,
    schemas: &mut Schemas,
    purpose: Purpose,
) -> Result<Vec<Operation>, Cause> {
    let root = files.open(path)?;
    let in_file = |cause: Cause| cause.in_file(path);
    let version = root.value["openapi"].to_string();
    let version: Vec<_> = version.trim_matches('"').split('.').take(2).collect();
    if !root.value["swagger"].is_null() {
        return Err(in_file(Cause::Swagger));
    } else if !matches!(version[..], ["3", "0" | "1" | "2"]) {
        return Err(in_file(Cause::Version));
    }

    let is_3_0 = version[1] == "0";
    let importer = Importer::new(schemas, is_3_0, purpose);
    let mut reader = Reader { root, importer, purpose, entries: 0, name: String::new() };
    let mut operations = Vec::new();
    for (path, item) in root.get("paths").members() {
        if !path.starts_with("x-") {
            operations.extend(reader.path_item(path, item).map_err(in_file)?);
        }
    }

    if purpose == Purpose::Compare {
        for (name, item) in root.get("webhooks").members() {
            for operation in reader.path_item(name, item).map_err(in_file)? {
                operations.push(Operation { is_webhook: true, ..operation });
            }
        }
    }
    reader.importer.finish().map_err(in_file)?;
    Ok(operations)
}

struct Reader<'a> {
    root: At<'a>,
    importer: Importer<'a>,
    purpose: Purpose,
    entries: usize,
    /// The operation that is being read.
    name: String,
}

impl<'a> Reader<'a> {
    /// The operations of one path or webhook.
    fn path_item(&mut self, path: &str, item: At<'a>) -> Result<Vec<Operation>, Cause> {
        let item = item.resolved().map_err(|cause| cause.in_operation(path))?;
        let usual = METHODS.into_iter().map(|method| (method, item.get(method)));
        let methods = usual.chain(item.get("additionalOperations").members());
        let mut operations = Vec::new();
        for (method, at) in methods.filter(|(_, at)| at.value.is_object()) {
            self.name = format!("{} {path}", method.to_uppercase());
            let operation = self.operation(path, item, method, at);
            operations.push(operation.map_err(|cause| cause.in_operation(&self.name))?);
        }
        Ok(operations)
    }

    fn entry(&mut self, at: At<'a>) -> Result<At<'a>, Cause> {
        self.entries += 1;
        if self.entries > ENTRIES_MAX {
            return Err(Cause::TooManyEntries(ENTRIES_MAX));
        }
        at.resolved()
    }

    fn check_spelling(&self, at: At<'a>, keywords: &str) -> Result<(), Cause> {
        match self.purpose {
            Purpose::Check => typos::check(at.value, keywords),
            Purpose::Compare => Ok(()),
        }
    }

    fn operation(
        &mut self,
        path: &str,
        item: At<'a>,
        method: &str,
        at: At<'a>,
    ) -> Result<Operation, Cause> {
        if method.parse::<http::Method>().is_err() {
            return Err(Cause::Method);
        }

        let at = self.entry(at)?;
        self.check_spelling(item, typos::OF_OPERATION)?;
        self.check_spelling(at, typos::OF_OPERATION)?;

        let mut request = self.message(at.get("requestBody"))?;
        for parameter in item.get("parameters").items().chain(at.get("parameters").items()) {
            let parameter = self.entry(parameter)?;
            let (Some(location), Some(name)) = (parameter.text("in"), parameter.text("name"))
            else {
                return Err(Cause::UnnamedParameter);
            };
            if !LOCATIONS.contains(&location) {
                return Err(Cause::Location {
                    name: name.to_owned(),
                    location: location.to_owned(),
                });
            }

            let new = self.parameter(location, name, parameter)?;
            request
                .parameters
                .retain(|old| (&old.location, &old.name) != (&new.location, &new.name));
            request.parameters.push(new);
        }

        let mut responses = Vec::new();
        for (status, response) in at.get("responses").members() {
            if self.purpose == Purpose::Compare && !status.starts_with("x-") {
                responses.push((status.to_uppercase(), self.message(response)?));
            }
        }

        let servers = [at, item, self.root]
            .into_iter()
            .filter_map(|owner| owner.value["servers"].as_array())
            .find(|servers| !servers.is_empty());
        Ok(Operation {
            method: method.to_uppercase(),
            path: path.to_owned(),
            is_webhook: false,
            is_deprecated: at.is("deprecated"),
            sunset: at.text("x-sunset").map(str::to_owned),
            bases: Bases::of(servers.map_or(&[], Vec::as_slice))?,
            request,
            responses,
            security: self.security(at)?,
        })
    }

    fn message(&mut self, at: At<'a>) -> Result<Message, Cause> {
        let at = self.entry(at)?;
        let mut parameters = Vec::new();
        for (name, header) in at.get("headers").members() {
            let header = self.entry(header)?;
            parameters.push(self.parameter("header", name, header)?);
        }
        Ok(Message {
            parameters,
            content: self.content(at, false)?,
            requires_body: at.is("required"),
        })
    }

    /// The schema of a form is checked only in a query, so it is read only if `is_of_query`.
    fn content(&mut self, at: At<'a>, is_of_query: bool) -> Result<Content, Cause> {
        self.check_spelling(at, typos::OF_INPUT)?;
        let media = at.get("content").members().map(|(media, at)| {
            let media = media.to_lowercase();
            let at = self.entry(at)?;
            self.check_spelling(at, typos::OF_INPUT)?;
            let is_read = self.purpose == Purpose::Compare
                || is_of_query
                || crate::media::is_json(&media)
                || media.contains('*');
            Ok((media, if is_read { self.schema(at) } else { None }))
        });
        media.collect()
    }

    fn schema(&mut self, at: At<'a>) -> Option<Id> {
        (!at.value["schema"].is_null()).then(|| self.importer.add(at.get("schema"), &self.name))
    }

    fn parameter(&mut self, location: &str, name: &str, at: At<'a>) -> Result<Parameter, Cause> {
        let usual = if matches!(location, "query" | "cookie") { "form" } else { "simple" };
        let styled = (at.text("style").unwrap_or(usual).to_owned(), self.schema(at));
        let (style, schema) = self.content(at, location == "querystring")?.pop().unwrap_or(styled);
        Ok(Parameter {
            location: location.to_owned(),
            name: if location == "header" { name.to_lowercase() } else { name.to_owned() },
            is_required: at.is("required"),
            may_be_empty: at.is("allowEmptyValue"),
            explodes: at.value["explode"]
                .as_bool()
                .unwrap_or(matches!(style.as_str(), "form" | "cookie")),
            style,
            schema,
        })
    }

    /// The name of a scheme counts beside how it is sent, because two bearer tokens need not be the same token.
    fn security(&mut self, operation: At<'a>) -> Result<Vec<BTreeSet<String>>, Cause> {
        let owner = if operation.value["security"].is_array() { operation } else { self.root };
        let mut ways = Vec::new();
        for way in owner.get("security").items() {
            let mut needs = BTreeSet::new();
            for (name, scopes) in way.members() {
                let scheme =
                    self.entry(self.root.get("components").get("securitySchemes").get(name))?;
                let words = ["type", "scheme", "in", "name"].map(|key| scheme.text(key));
                let mut how = words.into_iter().flatten().collect::<Vec<_>>().join(" ");
                if !matches!(scheme.text("in"), Some("query" | "cookie")) {
                    how.make_ascii_lowercase();
                }
                let sent = format!("{name} ({how})");
                needs.extend(
                    scopes.items().map(|scope| format!("{sent} with scope {}", scope.value)),
                );
                needs.insert(sent);
            }
            ways.push(needs);
        }
        Ok(if ways.is_empty() { vec![BTreeSet::new()] } else { ways })
    }
}
