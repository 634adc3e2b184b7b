//! The crate as its users see it: documents in files, and what is said of requests and of changes.
#![cfg(test)]

mod changes;
mod documents;
mod patterns;
mod requests;

use outrigger_contracts::Contract;
use tempfile::TempDir;

fn folder(files: &[(&str, &str)]) -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    for (name, text) in files {
        let path = folder.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }
    folder
}

fn load(text: &str) -> Result<Contract, String> {
    Contract::load(&folder(&[("api.yaml", text)]).path().join("api.yaml"))
        .map_err(|error| error.to_string())
}

/// `ok`, or the status and place of the violation. `request` is a method and a target, and then a header on each line.
fn answer(contract: &Contract, request: &str, body: &str) -> String {
    let mut lines = request.lines();
    let (method, target) = lines.next().unwrap().split_once(' ').unwrap();
    let (path, query) = target.split_once('?').map_or((target, None), |it| (it.0, Some(it.1)));
    let headers = lines.map(|it| it.split_once(": ").unwrap());
    let headers =
        headers.map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect();
    let rule = contract.check(&method.parse().unwrap(), path, query, &headers);
    match rule.and_then(|it| if it.needs_body() { it.check(body.as_bytes()) } else { Ok(()) }) {
        Ok(()) => "ok".into(),
        Err(violation) => format!("{} {}", violation.status.as_u16(), violation.place),
    }
}

/// A document whose `POST /` takes the schema `A` of `schemas`.
fn taking(version: &str, schemas: &str) -> String {
    let body = "{content: {application/json: {schema: {$ref: '#/s/A'}}}}";
    format!("openapi: {version}\npaths: {{/: {{post: {{requestBody: {body}}}}}}}\ns: {{{schemas}}}")
}

const POST: &str = "POST /\ncontent-type: application/json";
