//! Generates pairs of Avro schemas: a random one, and the same after a few edits.
//!
//! A schema is a list of named types that use each other. Each is written out anew: a type is defined where it is first
//! used or in a referenced schema, and its name is spelled in any of the allowed ways.

use outrigger_sim::Stream;
use serde_json::{Value, json};
use std::collections::BTreeSet;

const NAMESPACES: [&str; 3] = ["", "shop", "shop.pay"];
const FIELDS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
const SYMBOLS: [&str; 4] = ["NEW", "PAID", "SENT", "LOST"];
const PRIMITIVES: [&str; 8] =
    ["null", "boolean", "int", "long", "float", "double", "bytes", "string"];

/// The texts of a writer's and a reader's schema, each after those that it refers to.
pub(super) fn pair(seed: u64) -> [Vec<String>; 2] {
    let mut model =
        Model { random: Stream::named(seed, "avro"), types: Vec::new(), defined: BTreeSet::new() };
    let count = 1 + model.below(5);
    for index in 0..count {
        let (namespace, name) = model.free_name();
        let shape = if index == 0 || model.random.chance(500) {
            Shape::Record(Vec::new())
        } else {
            model.leaf()
        };
        model.types.push(Named { namespace, name, aliases: Vec::new(), shape });
    }
    for index in 0..count {
        (0..1 + model.below(4)).for_each(|_| model.add_field(index));
    }
    let old = model.texts();
    (0..1 + model.below(4)).for_each(|_| model.edit());
    let new = model.texts();
    if model.random.chance(700) { [old, new] } else { [new, old] }
}

#[derive(Clone)]
enum Kind {
    /// A primitive or logical type, and a value of it.
    Plain(Value, Value),
    Array(Box<Kind>),
    Map(Box<Kind>),
    Union(Vec<Kind>),
    Named(usize),
}

#[derive(Clone)]
struct Named {
    namespace: &'static str,
    name: String,
    aliases: Vec<String>,
    shape: Shape,
}

#[derive(Clone)]
enum Shape {
    Record(Vec<Field>),
    Enum { symbols: Vec<&'static str>, has_default: bool },
    Fixed(usize),
}

#[derive(Clone)]
struct Field {
    name: &'static str,
    aliases: Vec<&'static str>,
    kind: Kind,
    has_default: bool,
}

struct Model {
    random: Stream,
    /// The first is the schema itself.
    types: Vec<Named>,
    /// The types that have been written out.
    defined: BTreeSet<usize>,
}

impl Named {
    fn full_name(&self) -> String {
        format!("{}.{}", self.namespace, self.name).trim_start_matches('.').to_owned()
    }
}

impl Model {
    fn below(&mut self, bound: usize) -> usize {
        usize::try_from(self.random.below(bound as u64)).unwrap_or_default()
    }

    /// Namespaces share simple names, except with types that have no namespace: their name would be ambiguous.
    fn free_name(&mut self) -> (&'static str, String) {
        loop {
            let namespace = self.random.pick(&NAMESPACES);
            let name = format!("T{}", self.below(6));
            if self.is_free(namespace, &name, usize::MAX) {
                return (namespace, name);
            }
        }
    }

    fn is_free(&self, namespace: &str, name: &str, except: usize) -> bool {
        let mut same = self
            .types
            .iter()
            .enumerate()
            .filter(|(index, one)| *index != except && one.name == name);
        same.all(|(_, one)| {
            one.namespace != namespace && !one.namespace.is_empty() && !namespace.is_empty()
        })
    }

    fn leaf(&mut self) -> Shape {
        if self.random.chance(300) {
            return Shape::Fixed(1 + self.below(2));
        }
        let mut symbols = SYMBOLS.to_vec();
        (0..self.below(4)).for_each(|_| _ = symbols.remove(self.below(symbols.len())));
        Shape::Enum { symbols, has_default: self.random.chance(250) }
    }

    fn kind(&mut self, depth: usize) -> Kind {
        let logical = |kind: &str, name: &str, value| {
            Kind::Plain(json!({ "type": kind, "logicalType": name }), value)
        };
        match self.below(if depth < 2 { 16 } else { 11 }) {
            0..4 => {
                let index = self.below(PRIMITIVES.len());
                let values = json!([null, true, 1, 1, 1.5, 1.5, "", ""]);
                Kind::Plain(json!(PRIMITIVES[index]), values[index].clone())
            }
            4 => match self.below(4) {
                0 => logical("int", "date", json!(0)),
                1 => logical(
                    "long",
                    self.random.pick(&["timestamp-millis", "time-micros"]),
                    json!(0),
                ),
                2 => logical("string", "uuid", json!("")),
                _ => self.decimal(),
            },
            5..11 => Kind::Named(self.below(self.types.len())),
            11 => Kind::Array(Box::new(self.kind(depth + 1))),
            12 => Kind::Map(Box::new(self.kind(depth + 1))),
            _ => (0..1 + self.below(3))
                .fold(Kind::Union(Vec::new()), |union, _| self.widen(union, depth + 1)),
        }
    }

    fn decimal(&mut self) -> Kind {
        let precision = 4 + self.below(2);
        let scale = self.below(2);
        let kind = json!({ "type": "bytes", "logicalType": "decimal", "precision": precision, "scale": scale });
        Kind::Plain(kind, json!("\u{0}"))
    }

    /// `kind` as a union with one more branch, which seldom is one that a union must not have.
    fn widen(&mut self, kind: Kind, depth: usize) -> Kind {
        let identity = |kind: &Kind| match kind {
            Kind::Plain(schema, _) => schema.get("type").unwrap_or(schema).to_string(),
            Kind::Named(index) => index.to_string(),
            other => format!("{:?}", std::mem::discriminant(other)),
        };
        let mut branches = if let Kind::Union(branches) = kind { branches } else { vec![kind] };
        let new = self.kind(depth);
        let is_allowed = !matches!(new, Kind::Union(_))
            && branches.iter().all(|one| identity(one) != identity(&new));
        if is_allowed || self.random.chance(20) {
            branches.insert(self.below(branches.len() + 1), new);
        }
        Kind::Union(branches)
    }

    fn add_field(&mut self, index: usize) {
        let name = self.random.pick(&FIELDS);
        let kind = self.kind(0);
        let has_default = self.random.chance(500);
        if let Shape::Record(fields) = &mut self.types[index].shape
            && fields.iter().all(|field| field.name != name)
        {
            fields.push(Field { name, aliases: Vec::new(), kind, has_default });
        }
    }

    fn edit(&mut self) {
        let index = if self.random.chance(300) { 0 } else { self.below(self.types.len()) };
        let mut one = self.types[index].clone();
        match (self.below(12), &mut one.shape) {
            (0, _) => {
                let spelled =
                    if self.random.chance(500) { one.full_name() } else { one.name.clone() };
                one.aliases.extend(self.random.chance(700).then_some(spelled));
                (one.namespace, one.name) = self.free_name();
            }
            (1, _) => {
                let namespace = self.random.pick(&NAMESPACES);
                if self.is_free(namespace, &one.name, index) {
                    one.namespace = namespace;
                }
            }
            (2 | 3, Shape::Record(_)) => return self.add_field(index),
            (_, Shape::Record(fields)) if !fields.is_empty() => self.edit_fields(fields),
            (_, shape) => *shape = self.leaf(),
        }
        self.types[index] = one;
    }

    fn edit_fields(&mut self, fields: &mut Vec<Field>) {
        let at = self.below(fields.len());
        let name = self.random.pick(&FIELDS);
        match self.below(10) {
            0 => drop(fields.remove(at)),
            1 => fields.reverse(),
            2 => fields[at].has_default ^= true,
            3 if fields.iter().all(|field| field.name != name) => {
                let old = std::mem::replace(&mut fields[at].name, name);
                fields[at].aliases = self.random.chance(700).then_some(old).into_iter().collect();
            }
            4 if fields[at].name != name => fields[at].aliases = vec![name],
            _ => fields[at].kind = self.edited(fields[at].kind.clone()),
        }
    }

    fn edited(&mut self, kind: Kind) -> Kind {
        match (self.below(4), kind) {
            (0, kind) => self.widen(kind, 1),
            (1 | 2, Kind::Array(item)) => Kind::Array(Box::new(self.edited(*item))),
            (1 | 2, Kind::Map(item)) => Kind::Map(Box::new(self.edited(*item))),
            (how, Kind::Union(mut branches)) if !branches.is_empty() => {
                let one = branches.remove(self.below(branches.len()));
                match how {
                    1 => one,
                    2 => Kind::Union(branches),
                    _ => self.widen(Kind::Union(branches), 1),
                }
            }
            (_, Kind::Plain(schema, _)) if schema["logicalType"] == "decimal" => self.decimal(),
            (1 | 2, Kind::Plain(_, value)) if value.is_number() => {
                Kind::Plain(json!(self.random.pick(&PRIMITIVES[2..6])), json!(1))
            }
            (1 | 2, Kind::Plain(_, value)) if value.is_string() => {
                Kind::Plain(json!(self.random.pick(&PRIMITIVES[6..])), json!(""))
            }
            _ => self.kind(1),
        }
    }

    fn texts(&mut self) -> Vec<String> {
        self.defined.clear();
        let mut texts = Vec::new();
        for index in (1..self.types.len()).rev() {
            if self.random.chance(200) && !self.defined.contains(&index) {
                texts.push(self.write(&Kind::Named(index), "").to_string());
            }
        }
        texts.push(self.write(&Kind::Named(0), "").to_string());
        texts
    }

    fn write(&mut self, kind: &Kind, within: &str) -> Value {
        match kind {
            Kind::Plain(schema, _) if schema.is_string() && self.random.chance(100) => {
                json!({ "type": schema })
            }
            Kind::Plain(schema, _) => schema.clone(),
            Kind::Array(item) => json!({ "type": "array", "items": self.write(item, within) }),
            Kind::Map(item) => json!({ "type": "map", "values": self.write(item, within) }),
            Kind::Union(branches) => branches.iter().map(|one| self.write(one, within)).collect(),
            Kind::Named(index) => {
                let one = self.types[*index].clone();
                let is_short = one.namespace == within && self.random.chance(600);
                if self.defined.insert(*index) {
                    self.define(&one, is_short)
                } else {
                    json!(if is_short { one.name } else { one.full_name() })
                }
            }
        }
    }

    fn define(&mut self, one: &Named, is_short: bool) -> Value {
        let mut schema = match &one.shape {
            Shape::Fixed(size) => json!({ "type": "fixed", "size": size }),
            Shape::Enum { symbols, has_default: false } => {
                json!({ "type": "enum", "symbols": symbols })
            }
            Shape::Enum { symbols, .. } => {
                json!({ "type": "enum", "symbols": symbols, "default": symbols[0] })
            }
            Shape::Record(fields) => {
                let field = |Field { name, aliases, kind, has_default }: &Field| {
                    let mut field = json!({ "name": name, "aliases": aliases, "type": self.write(kind, one.namespace) });
                    if let Some(value) = self.value(kind, 0).filter(|_| *has_default) {
                        field["default"] = if self.random.chance(5) { json!(false) } else { value };
                    }
                    field
                };
                json!({ "type": "record", "fields": fields.iter().map(field).collect::<Value>() })
            }
        };
        (schema["name"], schema["aliases"]) = (json!(one.name), json!(one.aliases));
        if !is_short && !one.namespace.is_empty() && self.random.chance(500) {
            schema["name"] = json!(one.full_name());
        } else if !is_short {
            schema["namespace"] = json!(one.namespace);
        }
        schema
    }

    /// A value of `kind`, unless it would be deep.
    fn value(&mut self, kind: &Kind, depth: usize) -> Option<Value> {
        Some(match kind {
            Kind::Plain(_, value) => value.clone(),
            Kind::Array(_) => json!([]),
            Kind::Map(_) => json!({}),
            Kind::Union(branches) => {
                let at = self.below(branches.len().max(1));
                self.value(branches.get(at)?, depth)?
            }
            Kind::Named(index) => match self.types[*index].shape.clone() {
                Shape::Fixed(size) => json!("x".repeat(size)),
                Shape::Enum { symbols, .. } => json!(symbols[0]),
                Shape::Record(_) if depth > 1 => return None,
                Shape::Record(fields) => {
                    let member =
                        |field: &Field| Some((field.name, self.value(&field.kind, depth + 1)?));
                    fields.iter().map(member).collect::<Option<_>>()?
                }
            },
        })
    }
}
