//! The tables of the page on admin routes, from the access classes in the OpenAPI document.

use anyhow::{Result, ensure};
use serde_json::Value;

/// The routes of one access class.
struct Section {
    access: &'static str,
    heading: &'static str,
    introduction: &'static str,
}

const SECTIONS: [Section; 3] = [
    Section {
        access: "admin",
        heading: "Routes that always need the admin token",
        introduction: "These routes are for operators.",
    },
    Section {
        access: "owner",
        heading: "Routes that need the admin token for another app",
        introduction: "These routes need the admin token only if the query parameter `appID` names another app.",
    },
    Section {
        access: "probe",
        heading: "Routes that need no token",
        introduction: "These routes need neither the admin token nor the API token.",
    },
];

pub(super) fn tables(document: &Value) -> Result<String> {
    let mut sections = Vec::new();
    for Section { access, heading, introduction } in SECTIONS {
        let rows = rows(document, access).concat();
        ensure!(!rows.is_empty(), "no route has the access class `{access}`");
        sections.push(format!("## {heading}\n\n{introduction}\n\n| API | route | what it does |\n|---|---|---|\n{rows}"));
    }
    Ok(sections.join("\n"))
}

fn rows(document: &Value, access: &str) -> Vec<String> {
    let mut rows = Vec::new();
    for (path, methods) in document["paths"].as_object().into_iter().flatten() {
        for (method, operation) in methods.as_object().into_iter().flatten() {
            if operation["x-access"] == access {
                let api = operation["tags"][0].as_str().unwrap_or_default();
                let summary = operation["summary"].as_str().unwrap_or_default();
                rows.push(format!("| {api} | `{} {path}` | {summary} |\n", method.to_uppercase()));
            }
        }
    }
    rows.sort();
    rows
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_only_the_methods_of_the_class() {
        let document = serde_json::json!({"paths": {"/a": {
            "get": {"x-access": "read", "tags": ["a"], "summary": "Reads"},
            "put": {"x-access": "admin", "tags": ["a"], "summary": "Sets"},
        }}});
        assert_eq!(rows(&document, "admin"), ["| a | `PUT /a` | Sets |\n"]);
        assert!(tables(&document).is_err());
    }
}
