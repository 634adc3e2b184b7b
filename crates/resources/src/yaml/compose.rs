//! Builds one tree per YAML document from the parser's events.
//!
//! A document that cannot be read is reported and skipped: the parser resumes at the next document marker. Depth and
//! size are checked while the tree grows, aliases by the size of what they repeat, so a file that would unfold into
//! gigabytes is refused after a few kilobytes.

use super::{
    DEPTH_MAX, DOCUMENTS_MAX, Entry, Node, Position, Scalar, VALUES_MAX, Value,
    hidden::hidden_character, repair, syntax_error::SyntaxError,
};
use crate::codes;
use serde_saphyr::granit_parser::{self as parser, Event, ScalarStyle, Span};
use std::{borrow::Cow, collections::HashMap, sync::Arc};

/// One document: its tree (none if it is empty or could not be parsed) and its syntax errors.
#[derive(Debug, Default)]
pub(crate) struct Document {
    pub(crate) root: Option<Arc<Node>>,
    pub(crate) syntax_errors: Vec<SyntaxError>,
}

/// Replaces references in a scalar's text; receives the text and its position.
pub(crate) type Expand<'a> = dyn FnMut(&str, Position) -> Option<String> + 'a;

/// All documents of a file. `expand` sees every scalar that is not a key, some of them more than once.
pub(crate) fn documents(source: &str, expand: &mut Expand<'_>) -> Vec<Document> {
    let mut text = Cow::Borrowed(source);
    for _ in 0..repair::ROUNDS_MAX {
        let line = match read(&text, expand, true) {
            Ok(documents) => return documents,
            Err(line) => line,
        };
        let Some(indented) = repair::indented(&text, line) else { break };
        text = Cow::Owned(indented);
    }
    read(&text, expand, false).unwrap_or_default()
}

/// Parses all documents. If `repairable`, fails with the line of a quoted string whose indentation the parser rejects.
fn read(source: &str, expand: &mut Expand<'_>, repairable: bool) -> Result<Vec<Document>, usize> {
    // The parser's depth limit lies above this crate's, so that this crate's message is the one reported.
    let options = parser::options! {
        emit_comments: false,
        flow_nesting_limit: DEPTH_MAX + 8,
        block_nesting_limit: DEPTH_MAX + 8,
    };
    let mut events = parser::Parser::new_from_str_with_options(source, options);
    let mut documents = Vec::new();
    let mut builder: Option<TreeBuilder> = None;

    // Looking for a cause takes as long as parsing, so only the first failure of a file is explained.
    let mut explained = false;
    loop {
        let failure = match events.next_event() {
            None => break,
            Some(Ok((Event::DocumentStart { .. }, span))) => {
                if documents.len() >= DOCUMENTS_MAX {
                    documents.push(too_many(position(span.start.line(), span.start.col())));
                    break;
                }
                builder = Some(TreeBuilder::default());
                continue;
            }
            Some(Ok((Event::DocumentEnd { .. }, _))) => {
                documents.extend(builder.take().map(|done| done.document));
                continue;
            }
            Some(Ok((event, span))) => match builder.as_mut() {
                Some(tree) => tree.feed(event, span, expand),
                None => Ok(()),
            },
            Some(Err(error)) => {
                use parser::ErrorKind::{InvalidQuotedScalarIndent, TabInIndentation};
                if repairable
                    && matches!(error.kind(), InvalidQuotedScalarIndent | TabInIndentation)
                {
                    return Err(error.marker().line());
                }
                Err(syntax(&error))
            }
        };
        if let Err(mut syntax_error) = failure {
            if !std::mem::replace(&mut explained, true) {
                syntax_error = repair::explained(source, syntax_error);
            }
            let mut document = builder.take().unwrap_or_default().document;
            document.root = None;
            document.syntax_errors.push(syntax_error);
            documents.push(document);
            if !events.proceed_next_document().unwrap_or(false) {
                break;
            }
        }
    }
    Ok(documents)
}

fn too_many(position: Position) -> Document {
    let message = format!("the file holds more than {DOCUMENTS_MAX} documents");
    let syntax_error = SyntaxError { code: codes::TOO_COMPLEX, position, message };
    Document { root: None, syntax_errors: vec![syntax_error] }
}

fn syntax(error: &parser::ScanError) -> SyntaxError {
    let mark = error.marker();
    let position = position(mark.line(), mark.col());
    let code = match error.kind() {
        parser::ErrorKind::RecursionLimitExceeded => codes::TOO_COMPLEX,
        _ => codes::SYNTAX,
    };
    SyntaxError { code, position, message: error.info().to_owned() }
}

fn position(line: usize, column: usize) -> Position {
    let small = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
    Position { line: small(line), column: small(column.saturating_add(1)) }
}

/// A tree being built.
#[derive(Default)]
struct TreeBuilder {
    document: Document,
    open: Vec<Open>,
    anchors: HashMap<usize, Arc<Node>>,
    values: usize,
}

/// A list or map whose end has not come yet.
struct Open {
    position: Position,
    anchor: usize,
    content: Content,
}

enum Content {
    List(Vec<Arc<Node>>),
    Map(OpenMap),
}

#[derive(Default)]
struct OpenMap {
    entries: Vec<Entry>,
    /// The values of `entries` by key, so that a map of many keys does not take quadratic time.
    by_key: HashMap<String, Arc<Node>>,
    /// The key whose value comes next.
    key: Option<(String, Position)>,
    merges: Vec<Arc<Node>>,
}

impl TreeBuilder {
    fn feed(
        &mut self,
        event: Event<'_>,
        span: Span,
        expand: &mut Expand<'_>,
    ) -> Result<(), SyntaxError> {
        let at = position(span.start.line(), span.start.col());
        match event {
            Event::Scalar { value: text, style, anchor_id: anchor, tag, .. } => {
                let tag = self.tagged(tag.as_deref(), at);
                let plain =
                    matches!(style, ScalarStyle::Plain { .. }) && tag.as_deref() != Some("str");
                self.scalar(text, plain, anchor, at, expand)
            }
            Event::SequenceStart { anchor_id: anchor, tag, .. } => {
                self.tagged(tag.as_deref(), at);
                self.open(Open { position: at, anchor, content: Content::List(Vec::new()) })
            }
            Event::MappingStart { anchor_id: anchor, tag, .. } => {
                self.tagged(tag.as_deref(), at);
                self.open(Open { position: at, anchor, content: Content::Map(OpenMap::default()) })
            }
            Event::SequenceEnd { .. } | Event::MappingEnd { .. } => self.close(),
            Event::Alias { anchor_id: id, .. } => {
                let node = self.anchors.get(&id).cloned();
                let node = node.ok_or_else(|| SyntaxError {
                    code: codes::KEY_NOT_TEXT,
                    position: at,
                    message: "the alias is inside the value it refers to".into(),
                })?;
                self.count(node.size, at)?;
                self.check_depth(node.height, at)?;
                self.add(node, at)
            }
            _ => Ok(()),
        }
    }

    /// The name of a core tag; other tags are reported and ignored.
    fn tagged(&mut self, tag: Option<&parser::Tag>, at: Position) -> Option<String> {
        let tag = tag?;
        if let Some(core) = tag.core_suffix() {
            return Some(core.to_owned());
        }
        // A lone `!` marks an untyped value, which is a string.
        if tag.suffix().is_empty() {
            return Some("str".into());
        }

        self.document.syntax_errors.push(SyntaxError {
            code: codes::TAG_IGNORED,
            position: at,
            message: format!("the tag {} is ignored", tag.original()),
        });
        None
    }

    fn scalar(
        &mut self,
        text: Cow<'_, str>,
        plain: bool,
        anchor: usize,
        at: Position,
        expand: &mut Expand<'_>,
    ) -> Result<(), SyntaxError> {
        self.count(1, at)?;
        let mut ends = text.chars().next().into_iter().chain(text.chars().next_back());
        if plain && let Some(hidden) = ends.find_map(hidden_character) {
            let shown = text.trim_matches(|c| hidden_character(c).is_some());
            let message = format!("{hidden} is next to \"{shown}\" and counts as part of the text");
            let code = codes::HIDDEN_CHARACTER;
            self.document.syntax_errors.push(SyntaxError { code, position: at, message });
        }

        if plain && is_in_curly_quotes(&text) {
            let message = "the curly quotes count as part of the text".into();
            let code = codes::CURLY_QUOTES;
            self.document.syntax_errors.push(SyntaxError { code, position: at, message });
        }
        if let Some(Open { content: Content::Map(OpenMap { key: key @ None, .. }), .. }) =
            self.open.last_mut()
        {
            // Anchors on keys are rare, but an alias may repeat the key's text elsewhere.
            *key = Some((text.clone().into_owned(), at));
            let node = Node::new(Value::Scalar(Scalar { text: text.into_owned(), plain }), at);
            self.remember(anchor, &Arc::new(node));
            return Ok(());
        }

        let text = expand(&text, at).unwrap_or_else(|| text.into_owned());
        let node = Arc::new(Node::new(Value::Scalar(Scalar { text, plain }), at));
        self.remember(anchor, &node);
        self.add(node, at)
    }

    fn open(&mut self, open: Open) -> Result<(), SyntaxError> {
        if let Some(Open { content: Content::Map(OpenMap { key: None, .. }), .. }) =
            self.open.last()
        {
            return Err(key_not_text(open.position));
        }
        self.count(1, open.position)?;
        self.check_depth(1, open.position)?;
        self.open.push(open);
        Ok(())
    }

    fn close(&mut self) -> Result<(), SyntaxError> {
        let Some(Open { position, anchor, content }) = self.open.pop() else { return Ok(()) };
        let value = match content {
            Content::List(items) => Value::List(items),
            Content::Map(mut map) => {
                for merged in std::mem::take(&mut map.merges) {
                    self.merge(&mut map, &merged)?;
                }
                Value::Map(map.entries)
            }
        };

        let node = Arc::new(Node::new(value, position));
        self.remember(anchor, &node);
        self.add(node, position)
    }

    /// Adds a finished value to the open list or map, or makes it the root.
    fn add(&mut self, node: Arc<Node>, at: Position) -> Result<(), SyntaxError> {
        let Some(open) = self.open.last_mut() else {
            self.document.root = (!node.is_null()).then_some(node);
            return Ok(());
        };
        let map = match &mut open.content {
            Content::List(items) => {
                items.push(node);
                return Ok(());
            }
            Content::Map(map) => map,
        };
        let Some((name, key_position)) = map.key.take() else {
            // An alias in the place of a key.
            let Value::Scalar(scalar) = &node.value else { return Err(key_not_text(at)) };
            map.key = Some((scalar.text.clone(), at));
            return Ok(());
        };

        if name == "<<" {
            map.merges.push(node);
        } else if let Some(first) = map.by_key.get(&name) {
            // A line that was pasted twice loses nothing.
            if first.has_same_content(&node) {
                return Ok(());
            }
            let message = format!("the key \"{name}\" is given twice");
            let code = codes::DUPLICATE_KEY;
            self.document.syntax_errors.push(SyntaxError { code, position: key_position, message });
        } else {
            map.by_key.insert(name.clone(), Arc::clone(&node));
            map.entries.push(Entry { key: name, key_position, node });
        }
        Ok(())
    }

    /// YAML 1.1's `<<`: the entries of a map, or of each map of a list, unless the key is there already.
    fn merge(&mut self, into: &mut OpenMap, from: &Arc<Node>) -> Result<(), SyntaxError> {
        match &from.value {
            Value::Map(merged) => {
                for entry in merged {
                    if !into.by_key.contains_key(&entry.key) {
                        into.by_key.insert(entry.key.clone(), Arc::clone(&entry.node));
                        self.count(entry.node.size, from.position)?;
                        into.entries.push(entry.clone());
                    }
                }
                Ok(())
            }
            Value::List(maps) if maps.iter().all(|m| matches!(m.value, Value::Map(_))) => {
                maps.iter().try_for_each(|map| self.merge(into, map))
            }
            _ => Err(SyntaxError {
                code: codes::WRONG_TYPE,
                position: from.position,
                message: format!("<< needs a mapping, not {}", from.describe()),
            }),
        }
    }

    fn remember(&mut self, anchor: usize, node: &Arc<Node>) {
        if anchor > 0 {
            self.anchors.insert(anchor, Arc::clone(node));
        }
    }

    fn count(&mut self, more: usize, at: Position) -> Result<(), SyntaxError> {
        self.values = self.values.saturating_add(more);
        if self.values > VALUES_MAX {
            let message = format!("the document expands to more than {VALUES_MAX} values");
            return Err(SyntaxError { code: codes::TOO_COMPLEX, position: at, message });
        }
        Ok(())
    }

    fn check_depth(&self, more: usize, at: Position) -> Result<(), SyntaxError> {
        if self.open.len() + more > DEPTH_MAX {
            let message = format!("the document nests more than {DEPTH_MAX} levels deep");
            return Err(SyntaxError { code: codes::TOO_COMPLEX, position: at, message });
        }
        Ok(())
    }
}

/// Whether `text` begins and ends with a quotation mark of any language, other than the straight ones.
fn is_in_curly_quotes(text: &str) -> bool {
    let is_curly = |c| matches!(c, '\u{2018}'..='\u{201f}' | '\u{ab}' | '\u{bb}');
    let inside = text.strip_prefix(is_curly);
    // An editor may have replaced only one of the two.
    inside.is_some_and(|inside| inside.ends_with(|c| is_curly(c) || c == '"' || c == '\''))
}

fn key_not_text(position: Position) -> SyntaxError {
    let message = "a key must be text".into();
    SyntaxError { code: codes::KEY_NOT_TEXT, position, message }
}
