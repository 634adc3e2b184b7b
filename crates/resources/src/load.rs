//! Loads resources from files and folders.

use crate::{
    codes,
    configuration::{
        Configuration,
        replaced::{self, Later},
    },
    document,
    fields::Report,
    instance_variables::Deferred,
    issue::{Issue, Origin, Severity},
    mention::{Mention, Noun},
    resolve::EnvReader,
    resource::{Body, Resource},
    skipped,
    spellings::{self, NotText},
    yaml::{self, Node, Position},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io::{self, Read},
    path::{Path, PathBuf},
    sync::Arc,
};

mod folder;
mod link;
mod resiliencies;
mod together;

pub use folder::FilesVersion;
pub use together::check_together;

/// The maximum size of a file in bytes.
pub(crate) const FILE_BYTES_MAX: usize = 1024 * 1024;
const TAKEN_FOR_TAG: &str =
    "YAML takes the `!` before this for a tag: put the expression in quotes";
/// How often files are read while they keep changing.
const READS_MAX: usize = 20;

/// Reads every resource in `paths`: files as they are, folders one level deep in name order (`.yaml`, `.yml`, `.json`).
/// A resource that cannot be read, or conflicts with an earlier one, is skipped and reported.
/// All resources are from one version of the files: if one changes meanwhile, they are read again.
#[must_use]
pub fn load(paths: &[PathBuf]) -> (Vec<Resource>, Vec<Issue>) {
    for _ in 0..READS_MAX {
        let version = FilesVersion::of(paths);
        let mut issues = Vec::new();
        let mut resources = Vec::new();
        for path in paths {
            for file in folder::files_at(path, &mut issues) {
                resources.extend(load_file(&file, &mut issues));
            }
        }
        if version.is_current() {
            issues.extend(check_together(&mut resources));
            return (resources, issues);
        }
    }

    let changing = |path: &PathBuf| {
        let issue = Issue::error(
            codes::FILE_UNREADABLE,
            Origin::file(path),
            "the files keep changing while they are read",
        );
        issue.remedy("Keep files that a program writes in another folder.")
    };
    (Vec::new(), paths.iter().map(changing).collect())
}

fn load_file(file: &folder::ListedFile, issues: &mut Vec<Issue>) -> Vec<Resource> {
    let path = &file.path;
    match read_from(path, File::open(&file.content)) {
        Ok(source) if file.is_misnamed => issues.push(misnamed(path, &source)),
        // A folder often holds data in JSON too, such as the file of a local secret store.
        Ok(source) if folder::has_extension(path, &["json"]) && !mentions_api_version(&source) => {}
        Ok(source) if is_blank(&source) => {
            issues.push(Issue::new(
                Severity::Warning,
                codes::NOT_A_RESOURCE,
                Origin::file(path),
                "the file is empty",
            ));
        }
        Ok(source) => {
            let (resources, problems) = parse(path, &source);
            issues.extend(problems);
            return resources;
        }
        Err(issue) => issues.push(*issue),
    }
    Vec::new()
}

/// The issue of a file that is skipped, although its extension is nearly that of a resource file.
fn misnamed(path: &Path, source: &[u8]) -> Issue {
    let origin = Origin::file(path);
    let message = format!(
        "the file is skipped: its name ends in .{}",
        path.extension().unwrap_or_default().display()
    );
    let trees = trees(&mut Report::new(path), source, None);
    match trees.iter().find_map(|tree| skipped::protection_in(&tree.root)) {
        Some(protection) => Issue::error(
            codes::PROTECTION_SKIPPED,
            origin,
            format!("{message}. It has the protection {protection}"),
        )
        .remedy(codes::PASSED_OVER.remedy),
        None => Issue::new(Severity::Warning, codes::PASSED_OVER, origin, message),
    }
}

/// Reads the documents of one file that is already in memory. Unlike [`load`] it does not compare resources with each
/// other: that is [`check_together`].
#[must_use]
pub fn parse(file: &Path, source: &[u8]) -> (Vec<Resource>, Vec<Issue>) {
    let mut report = Report::new(file);
    let trees = trees(&mut report, source, None);
    let base = Configuration::default();
    let mut resources = Vec::new();
    for tree in &trees {
        resources.extend(tree.read(&mut report, &base, !resources.is_empty()));
    }
    (resources, report.into_issues())
}

/// Reads configuration files, each overriding the earlier ones. `$NAME` and `${NAME}` in their values are replaced from
/// the environment, as Dapr does for this kind alone.
/// `api_names` are the parts of the API that allow and deny lists may name.
#[must_use]
pub fn load_configuration(
    paths: &[PathBuf],
    env: &EnvReader<'_>,
    api_names: Vec<&'static str>,
) -> (Configuration, Vec<Issue>) {
    let mut configuration = Configuration::default();
    let mut issues = Vec::new();
    configuration.api.names = api_names;
    for path in paths {
        match read_file(path) {
            Ok(source) => issues.extend(configuration.read_file(path, &source, env)),
            Err(issue) => issues.push(*issue),
        }
    }
    (configuration, issues)
}

impl Configuration {
    /// Merges a file that is already in memory into this configuration, as [`load_configuration`] does.
    pub fn read_file(&mut self, file: &Path, source: &[u8], env: &EnvReader<'_>) -> Vec<Issue> {
        let mut report = Report::new(file);
        let mut has_document = false;
        let mut left_out = Vec::new();
        for tree in trees(&mut report, source, Some(env)) {
            match tree.read(&mut report, self, has_document) {
                Some(Resource { body: Body::Configuration(merged), origin }) => {
                    let later = if has_document { Later::InSameFile } else { Later::InOtherFile };
                    has_document = true;
                    let losses = replaced::losses(self, &merged, later, &origin);
                    if losses.iter().all(|loss| loss.severity != Severity::Error) {
                        *self = *merged;
                    }
                    losses.into_iter().for_each(|loss| report.push(loss));
                }
                Some(resource) => {
                    if let Some(protection) = skipped::protection_in(&tree.root) {
                        left_out.push((resource.origin.clone(), protection));
                    }
                    let message = "this is not a Configuration, so it is left out here";
                    let code = codes::NOT_CONFIGURATION;
                    report.push(Issue::new(Severity::Warning, code, resource.origin, message));
                }
                None => {}
            }
        }

        // The same file may be among the resources too. Only the whole system shows that.
        for (origin, protection) in left_out {
            let name = protection.to_owned();
            self.head.mentions.0.push(Mention {
                noun: Noun::Document,
                name,
                within: None,
                key: "",
                origin,
                denies: true,
            });
        }

        if !has_document && report.errors() == 0 {
            let message = "the file holds no document of kind Configuration";
            report.error(codes::NOT_CONFIGURATION, Position::default(), message);
        }
        report.into_issues()
    }
}

/// A document that could be read as a tree.
pub(crate) struct Tree {
    pub(crate) root: Arc<Node>,
    /// Whether the document parsed without errors. A tree with errors is still read, to report its other problems.
    pub(crate) is_valid: bool,
}

impl Tree {
    /// Reads the resource; a configuration is merged into `base`. `follows_resource` is whether its file has had one.
    fn read(
        &self,
        report: &mut Report,
        base: &Configuration,
        follows_resource: bool,
    ) -> Option<Resource> {
        let errors_before = report.errors();
        let resource = document::read(report, &self.root, base);
        if resource.is_none() && report.errors() == errors_before {
            let mut protection = skipped::protection_in(&self.root);
            if protection.is_none() && follows_resource {
                protection = skipped::protection_in_fragment(&self.root);
            }
            if let Some(protection) = protection {
                let message = format!(
                    "this document would be skipped, and with it the protection {protection}"
                );
                report.error(codes::PROTECTION_SKIPPED, self.root.position, message);
            }
        }
        if self.is_valid { resource } else { None }
    }
}

/// The trees of a file's documents; documents that cannot be parsed are reported.
pub(crate) fn trees(report: &mut Report, source: &[u8], env: Option<&EnvReader<'_>>) -> Vec<Tree> {
    if source.len() > FILE_BYTES_MAX {
        let message = format!("the file is larger than {FILE_BYTES_MAX} bytes");
        report.error(codes::FILE_TOO_LARGE, Position::default(), message);
        return Vec::new();
    }
    let text = match spellings::text(source) {
        Ok(text) => text,
        Err(NotText { line, column }) => {
            report.error(codes::NOT_UTF8, Position { line, column }, "not UTF-8");
            return Vec::new();
        }
    };

    // Files that were joined have a byte order mark where each began.
    let text = text.replace("\n\u{feff}", "\n");
    let deferred = if env.is_some() { Deferred::find(&text) } else { Deferred::default() };
    let mut unset = BTreeSet::new();
    let mut expand = |text: &str, position: Position| {
        let env = env?;
        if !text.contains('$') {
            return None;
        }
        Some(expanded(text, &mut |name| {
            if deferred.keeps(position, name) {
                return format!("${{{name}}}");
            }
            env(name).unwrap_or_else(|| {
                unset.insert((position, name.to_owned()));
                String::new()
            })
        }))
    };

    let mut trees = Vec::new();
    let mut altered = BTreeMap::new();
    for document in yaml::documents(&text, &mut expand) {
        let errors_before = report.errors();
        for syntax_error in document.syntax_errors {
            let is_hidden_character =
                syntax_error.code == codes::HIDDEN_CHARACTER && document.root.is_some();
            if syntax_error.code == codes::TAG_IGNORED
                && document.root.as_deref().is_some_and(is_of_sagas)
            {
                report.error(codes::BAD_EXPRESSION, syntax_error.position, TAKEN_FOR_TAG);
            } else if is_hidden_character
                || [codes::TAG_IGNORED, codes::CURLY_QUOTES].contains(&syntax_error.code)
            {
                let how = if syntax_error.code == codes::TAG_IGNORED {
                    TAKEN_FOR_TAG
                } else {
                    &syntax_error.message
                };
                altered.insert(syntax_error.position, how.to_owned());
                report.warn(syntax_error.code, syntax_error.position, syntax_error.message);
            } else {
                report.error(syntax_error.code, syntax_error.position, syntax_error.message);
            }
        }
        let is_valid = report.errors() == errors_before;
        trees.extend(document.root.map(|root| Tree { root, is_valid }));
    }

    for (position, name) in unset {
        let message = format!("the environment variable {name} is not set, so this is empty");
        altered.insert(position, message.clone());
        report.warn(codes::ENV_NOT_SET, position, message);
    }
    report.altered = Arc::new(altered);
    trees
}

/// Whether a document is a saga or a workflow, whose conditions must not lose a negation.
fn is_of_sagas(root: &yaml::Node) -> bool {
    root.to_json()["apiVersion"] == crate::saga::API_VERSION
}

/// Replaces `$NAME` and `${NAME}`; a dollar sign that no name follows stays.
fn expanded(text: &str, lookup: &mut dyn FnMut(&str) -> String) -> String {
    let mut output = String::new();
    let mut rest = text;
    while let Some(dollar) = rest.find('$') {
        let before = &rest[..dollar];
        let after = &rest[dollar + 1..];
        output.push_str(before);

        let is_name = |c: char| c.is_ascii_alphanumeric() || c == '_';
        let braced = after.strip_prefix('{').and_then(|inside| inside.split_once('}'));
        let (name, left) = match braced {
            Some((name, left)) if name.chars().all(is_name) => (name, left),
            _ => after.split_at(after.find(|c| !is_name(c)).unwrap_or(after.len())),
        };
        if name.is_empty() || name.starts_with(|c: char| c.is_ascii_digit()) {
            output.push('$');
            rest = after;
        } else {
            output.push_str(&lookup(name));
            rest = left;
        }
    }
    output.push_str(rest);
    output
}

/// Reads a file, up to one byte more than the limit, which is enough to detect that it is too large.
pub(crate) fn read_file(path: &Path) -> Result<Vec<u8>, Box<Issue>> {
    read_from(path, File::open(path))
}

/// Like [`read_file`], for a reader that was opened for `path`.
pub(crate) fn read_from(path: &Path, opened: io::Result<impl Read>) -> Result<Vec<u8>, Box<Issue>> {
    let mut source = Vec::new();
    let limit = u64::try_from(FILE_BYTES_MAX).unwrap_or(u64::MAX) + 1;
    let read = opened.and_then(|file| file.take(limit).read_to_end(&mut source));
    read.map_err(|error| unreadable(path, &error))?;
    Ok(source)
}

fn unreadable(path: &Path, error: &std::io::Error) -> Box<Issue> {
    let message = format!("{} cannot be read: {error}", path.display());
    Box::new(Issue::error(codes::FILE_UNREADABLE, Origin::file(path), message))
}

fn is_blank(source: &[u8]) -> bool {
    source.len() <= FILE_BYTES_MAX
        && spellings::text(source).is_ok_and(|text| text.trim().is_empty())
}

fn mentions_api_version(source: &[u8]) -> bool {
    let text = spellings::text(source).unwrap_or_else(|_| String::from_utf8_lossy(source));
    let word = b"apiversion";
    text.as_bytes().windows(word.len()).any(|window| window.eq_ignore_ascii_case(word))
}

#[cfg(test)]
mod tests {
    use super::expanded;

    #[test]
    fn environment_in_text() {
        let expand = |text: &str| expanded(text, &mut |name| format!("<{name}>"));
        for (text, expected) in [
            ("a $B c", "a <B> c"),
            ("${B}C", "<B>C"),
            ("$B_1/$C", "<B_1>/<C>"),
            ("^/orders/.+$", "^/orders/.+$"),
            ("$1 $$ ${a-b} ${", "$1 $$ ${a-b} ${"),
            ("plain", "plain"),
        ] {
            assert_eq!(expand(text), expected);
        }
    }
}
