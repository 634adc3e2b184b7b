//! Values with CEL expressions in them: `${input.amount}` stands for its value, and inside a longer text for its text.
//!
//! An expression that only selects a part of a variable passes it on unchanged, with all digits of its numbers.

use super::errors::{EvaluationFailure, TemplateError, ValueError};
use crate::{json::Json, spellings::url};
use outrigger_conditions::{Condition, ConditionError, Subject};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::{collections::BTreeMap, sync::Arc};

/// Every variable that some place of a document has.
const VARIABLES: [&str; 6] = ["input", "steps", "saga", "output", "event", "time"];

/// A JSON value in which expressions may stand.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Template {
    /// A value without expressions.
    Literal(Value),
    /// The value of an expression.
    Value(Expression),
    /// The texts of its parts, joined.
    Text(Vec<Self>),
    /// A list.
    List(Vec<Self>),
    /// An object.
    Map(BTreeMap<String, Self>),
}

/// A compiled expression. It is stored as its text.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Expression {
    text: String,
    form: Form,
}

#[derive(Clone, Debug)]
enum Form {
    /// A variable, and the names of the members that are selected from it.
    Selection(Vec<String>),
    Cel(Arc<Condition>),
}

/// The variable and the members that `text` selects, if that is all it does.
pub(super) fn selection(text: &str) -> Option<Vec<String>> {
    let name = |text: &'_ str| {
        let end = text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(text.len());
        (end > 0 && !text.starts_with(|c: char| c.is_ascii_digit())).then_some(end)
    };
    let (first, mut rest) = text.split_at(name(text)?);
    let mut names = vec![first.to_owned()];
    while !rest.is_empty() {
        let (member, after) = match rest.strip_prefix('.') {
            Some(after) => after.split_at(name(after)?),
            None => {
                let (index, after) = rest.strip_prefix('[')?.split_once(']')?;
                let quoted =
                    ['"', '\''].iter().find_map(|q| index.strip_prefix(*q)?.strip_suffix(*q));
                let quoted = quoted.filter(|name| !name.contains(['"', '\'', '\\']));
                (quoted.or(index.parse::<u32>().is_ok().then_some(index))?, after)
            }
        };
        names.push(member.to_owned());
        rest = after;
    }
    Some(names)
}

impl Expression {
    /// Compiles `text`, which may use `variables`.
    pub(crate) fn new(text: &str, variables: &[&'static str]) -> Result<Self, TemplateError> {
        let text = text.trim();
        let form = match selection(text).filter(|names| variables.contains(&&*names[0])) {
            Some(names) => Form::Selection(names),
            None => match Condition::compile_over(text, variables) {
                Ok(condition) => Form::Cel(Arc::new(condition)),
                Err(ConditionError::UnknownVariable { name, .. }) => {
                    return Err(TemplateError::UnknownVariable {
                        expression: text.to_owned(),
                        name,
                        variables: variables.to_vec(),
                    });
                }
                Err(error) => return Err(TemplateError::Cel(error)),
            },
        };
        Ok(Self { text: text.to_owned(), form })
    }

    fn value(&self, scope: &Json) -> Result<Json, ValueError> {
        let result = match &self.form {
            Form::Cel(_) if self.orders_long_integer(scope) => Err(EvaluationFailure::LongInteger),
            Form::Cel(rule) => {
                let document = scope.to_value(&mut for_cel);
                rule.value(&Subject::new(&document)).map(Json::from).map_err(EvaluationFailure::Cel)
            }
            Form::Selection(names) => select(scope, names).cloned(),
        };
        result.map_err(|cause| ValueError::Failed { expression: self.text.clone(), cause })
    }

    /// Whether an operand of `<` or `>` selects an integer that CEL gets as a text, and would put in alphabetical order.
    fn orders_long_integer(&self, scope: &Json) -> bool {
        let ends_operand =
            |character: char| !character.is_ascii_alphanumeric() && !"_.[]'\"-".contains(character);
        let operands = self.text.match_indices(['<', '>']).flat_map(|(at, _)| {
            let left = self.text[..at].trim_end().rsplit(ends_operand).next();
            let right = self.text[at + 1..].trim_start_matches('=').trim_start();
            left.into_iter().chain(right.split(ends_operand).next())
        });
        operands.filter_map(|operand| select(scope, &selection(operand)?).ok()).any(|value| {
            !value.to_string().starts_with('"') && value.to_value(&mut for_cel).is_string()
        })
    }
}

fn select<'a>(scope: &'a Json, names: &[String]) -> Result<&'a Json, EvaluationFailure> {
    names.iter().try_fold(scope, |value, name| {
        let member = match value {
            Json::Object(members) => members.get(name),
            Json::Array(items) => name.parse().ok().and_then(|at: usize| items.get(at)),
            _ => {
                return Err(EvaluationFailure::NoMembers {
                    value: value.to_string(),
                    name: name.clone(),
                });
            }
        };
        member.ok_or_else(|| EvaluationFailure::MissingMember(name.clone()))
    })
}

/// A number as CEL gets it. An integer that does not fit 64 bits is a text, so that it keeps its digits.
fn for_cel(digits: &serde_json::value::RawValue) -> serde_json::Value {
    let is_long = digits.get().len() > 18 && !digits.get().contains(['.', 'e', 'E']);
    if is_long {
        digits.get().into()
    } else {
        serde_json::from_str(digits.get()).unwrap_or_default()
    }
}

impl PartialEq for Expression {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl TryFrom<String> for Expression {
    type Error = TemplateError;

    fn try_from(text: String) -> Result<Self, TemplateError> {
        Self::new(&text, &VARIABLES)
    }
}

impl From<Expression> for String {
    fn from(expression: Expression) -> Self {
        expression.text
    }
}

/// The length of the expression at the start of `text`, up to the brace that closes it.
fn expression_length(text: &str) -> Option<usize> {
    let mut depth = 0;
    let mut quote = None;
    let mut chars = text.char_indices();
    while let Some((at, next)) = chars.next() {
        match (quote, next) {
            (Some(_), '\\') => drop(chars.next()),
            (Some(open), _) => quote = Some(open).filter(|open| *open != next),
            (None, '"' | '\'') => quote = Some(next),
            (None, '{') => depth += 1,
            (None, '}') if depth == 0 => return Some(at),
            (None, '}') => depth -= 1,
            _ => {}
        }
    }
    None
}

impl Template {
    /// Reads a text, in which `$${` stands for `${`.
    pub(crate) fn of_text(
        text: &str,
        compile: &mut dyn FnMut(&str) -> Result<Expression, TemplateError>,
    ) -> Result<Self, TemplateError> {
        // A block scalar ends with a line break.
        let is_whole = text.trim().starts_with("${") && text.trim().ends_with('}');
        let mut parts = Vec::new();
        let mut rest = if is_whole { text.trim() } else { text };
        while let Some((before, after)) = rest.split_once("${") {
            if let Some(before) = before.strip_suffix('$') {
                parts.push(Self::Literal(format!("{before}${{").into()));
                rest = after;
                continue;
            }
            let length = expression_length(after).ok_or(TemplateError::Unclosed)?;
            if !before.is_empty() {
                parts.push(Self::Literal(before.into()));
            }
            parts.push(Self::Value(compile(&after[..length])?));
            rest = &after[length + 1..];
        }

        if !rest.is_empty() || parts.is_empty() {
            parts.push(Self::Literal(rest.into()));
        }
        Ok(if parts.len() == 1 { parts.remove(0) } else { Self::Text(parts) })
    }

    /// Its value, where the variables are the members of `scope`.
    ///
    /// # Errors
    /// [`ValueError::Failed`] for the first expression that fails.
    pub fn value(&self, scope: &Json) -> Result<Json, ValueError> {
        Ok(match self {
            Self::Literal(value) => value.clone().into(),
            Self::Value(expression) => expression.value(scope)?,
            Self::Text(parts) => {
                let texts = parts.iter().map(|part| part.text(scope));
                Json::Plain(texts.collect::<Result<String, _>>()?.into())
            }
            Self::List(items) => {
                Json::Array(items.iter().map(|item| item.value(scope)).collect::<Result<_, _>>()?)
            }
            Self::Map(members) => {
                let members =
                    members.iter().map(|(name, member)| Ok((name.clone(), member.value(scope)?)));
                Json::Object(members.collect::<Result<_, ValueError>>()?)
            }
        })
    }

    /// Its value as text.
    ///
    /// # Errors
    /// As [`Template::value`], and for null.
    pub fn text(&self, scope: &Json) -> Result<String, ValueError> {
        match (self.value(scope)?, self) {
            (value, Self::Value(expression)) if value.is_null() => {
                Err(ValueError::Null { expression: expression.text.clone() })
            }
            (value, _) => Ok(value.into_text()),
        }
    }

    /// Its value as a path with a query. The value of an expression is one segment, or one value of the query.
    ///
    /// # Errors
    /// As [`Template::text`], and for a segment that would change the path.
    pub fn path(&self, scope: &Json) -> Result<String, ValueError> {
        let parts = if let Self::Text(parts) = self { parts } else { std::slice::from_ref(self) };
        parts.iter().try_fold(String::new(), |path, part| {
            let text = part.text(scope)?;
            let encoded = match part {
                Self::Value(_) if path.contains('?') => url::query_value(&text),
                Self::Value(expression) if ["", ".", ".."].contains(&&*text) => {
                    return Err(ValueError::NotASegment {
                        expression: expression.text.clone(),
                        text,
                    });
                }
                Self::Value(_) => url::segment(&text),
                _ => url::legal(&text),
            };
            Ok(path + &encoded)
        })
    }

    /// Whether it is true.
    ///
    /// # Errors
    /// As [`Template::value`], and if it is neither true nor false.
    pub fn holds(&self, scope: &Json) -> Result<bool, ValueError> {
        match self.value(scope)? {
            Json::Plain(Value::Bool(holds)) => Ok(holds),
            other => Err(ValueError::NotABoolean {
                condition: self.to_string(),
                value: other.to_string(),
            }),
        }
    }
}

/// A condition or a text as it was written; other values are left out.
impl std::fmt::Display for Template {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Literal(value) => f.write_str(&Json::from(value.clone()).into_text()),
            Self::Value(expression) => f.write_str(&expression.text),
            Self::Text(parts) => parts.iter().try_for_each(|part| match part {
                Self::Value(_) => write!(f, "${{{part}}}"),
                _ => write!(f, "{part}"),
            }),
            Self::List(_) | Self::Map(_) => f.write_str("..."),
        }
    }
}
