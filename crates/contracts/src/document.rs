//! The operations of a document, with references followed and with what they inherit filled in.

use crate::{
    files::{At, Files},
    schemas::{Id, Importer, Schemas},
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

/// The texts around the variables of a template, and their names. There is one text more than there are names.
pub(crate) fn template(text: &str) -> (Vec<&str>, Vec<&str>) {
    let mut texts = Vec::new();
    let mut names = Vec::new();
    let mut rest = text;
    while let Some((text, after)) = rest.split_once('{')
        && let Some((name, after)) = after.split_once('}')
    {
        texts.push(text);
        names.push(name);
        rest = after;
    }
    texts.push(rest);
    (texts, names)
}

/// Reads the document at `path` and adds its schemas to `schemas`. Without `is_whole` it reads only what a request must meet,
/// and refuses misspelt keywords there. A comparison takes them, as its old version may be the one with the typo.
pub(crate) fn read(
    files: &Files,
    path: &Path,
    schemas: &mut Schemas,
    is_whole: bool,
) -> Result<Vec<Operation>, String> {
    let root = files.open(path)?;
    let named = |error: String| format!("{}: {error}", path.display());
    let version = root.value["openapi"].to_string();
    let version: Vec<_> = version.trim_matches('"').split('.').take(2).collect();
    if !root.value["swagger"].is_null() {
        return Err(named("it is Swagger 2; convert it to OpenAPI 3".into()));
    } else if !matches!(version[..], ["3", "0" | "1" | "2"]) {
        return Err(named("its field `openapi` does not say 3.0, 3.1 or 3.2".into()));
    }
    let importer = Importer::new(schemas, version[1] == "0", !is_whole);
    let mut reader = Reader { root, importer, is_whole, entries: 0, name: String::new() };
    let paths = root.get("paths").members().filter(|it| !it.0.starts_with("x-"));
    let webhooks = root.get("webhooks").members().filter(|_| is_whole);
    let mut operations = Vec::new();
    for ((path, item), is_webhook) in
        paths.map(|it| (it, false)).chain(webhooks.map(|it| (it, true)))
    {
        let item = item.resolved().map_err(|error| named(format!("{path}: {error}")))?;
        let usual = METHODS.into_iter().map(|method| (method, item.get(method)));
        let all = usual.chain(item.get("additionalOperations").members());
        for (method, at) in all.filter(|(_, at)| at.value.is_object()) {
            reader.name = format!("{} {path}", method.to_uppercase());
            let operation = reader.operation(path, item, (method, at), is_webhook);
            operations.push(operation.map_err(|error| named(format!("{}: {error}", reader.name)))?);
        }
    }
    reader.importer.finish().map_err(named)?;
    Ok(operations)
}

struct Reader<'a> {
    root: At<'a>,
    importer: Importer<'a>,
    is_whole: bool,
    entries: usize,
    /// The operation that is being read.
    name: String,
}

impl<'a> Reader<'a> {
    fn entry(&mut self, at: At<'a>) -> Result<At<'a>, String> {
        self.entries += 1;
        if self.entries > ENTRIES_MAX {
            return Err(format!("over {ENTRIES_MAX} operations, parameters and bodies in all"));
        }
        at.resolved()
    }

    fn check_spelling(&self, at: At<'a>, keywords: &str) -> Result<(), String> {
        if self.is_whole {
            Ok(())
        } else {
            typos::check(at.value, keywords).map_err(crate::bounded)
        }
    }

    fn operation(
        &mut self,
        path: &str,
        item: At<'a>,
        (method, at): (&str, At<'a>),
        is_webhook: bool,
    ) -> Result<Operation, String> {
        if method.parse::<http::Method>().is_err() {
            return Err("this is no HTTP method".into());
        }
        let at = self.entry(at)?;
        self.check_spelling(item, typos::OF_OPERATION)?;
        self.check_spelling(at, typos::OF_OPERATION)?;
        let mut request = self.message(at.get("requestBody"))?;
        for parameter in item.get("parameters").items().chain(at.get("parameters").items()) {
            let parameter = self.entry(parameter)?;
            let (Some(location), Some(name)) = (parameter.text("in"), parameter.text("name"))
            else {
                return Err("a parameter needs `in` and `name`".into());
            };
            if !LOCATIONS.contains(&location) {
                return Err(format!("the parameter {name} cannot be in {location}"));
            }
            let new = self.parameter(location, name, parameter)?;
            request
                .parameters
                .retain(|old| (&old.location, &old.name) != (&new.location, &new.name));
            request.parameters.push(new);
        }
        let mut responses = Vec::new();
        for (status, response) in at.get("responses").members() {
            if self.is_whole && !status.starts_with("x-") {
                responses.push((status.to_uppercase(), self.message(response)?));
            }
        }
        let servers = [at, item, self.root]
            .into_iter()
            .filter_map(|it| it.value["servers"].as_array())
            .find(|it| !it.is_empty());
        Ok(Operation {
            method: method.to_uppercase(),
            path: path.to_owned(),
            is_webhook,
            is_deprecated: at.is("deprecated"),
            sunset: at.text("x-sunset").map(str::to_owned),
            bases: Bases::of(servers.map_or(&[], |it| it)).map_err(crate::bounded)?,
            request,
            responses,
            security: self.security(at)?,
        })
    }

    fn message(&mut self, at: At<'a>) -> Result<Message, String> {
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
    fn content(&mut self, at: At<'a>, is_of_query: bool) -> Result<Content, String> {
        self.check_spelling(at, typos::OF_INPUT)?;
        let media = at.get("content").members().map(|(media, at)| {
            let media = media.to_lowercase();
            let at = self.entry(at)?;
            self.check_spelling(at, typos::OF_INPUT)?;
            let is_read = self.is_whole
                || is_of_query
                || crate::media::is_json(&media)
                || media.contains('*');
            Ok((media, is_read.then(|| self.schema(at)).flatten()))
        });
        media.collect()
    }

    fn schema(&mut self, at: At<'a>) -> Option<Id> {
        (!at.value["schema"].is_null()).then(|| self.importer.add(at.get("schema"), &self.name))
    }

    fn parameter(&mut self, location: &str, name: &str, at: At<'a>) -> Result<Parameter, String> {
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
    fn security(&mut self, operation: At<'a>) -> Result<Vec<BTreeSet<String>>, String> {
        let owner = if operation.value["security"].is_array() { operation } else { self.root };
        let mut ways = Vec::new();
        for way in owner.get("security").items() {
            let mut needs = BTreeSet::new();
            for (name, scopes) in way.members() {
                let scheme =
                    self.entry(self.root.get("components").get("securitySchemes").get(name))?;
                let words = ["type", "scheme", "in", "name"].map(|it| scheme.text(it));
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
