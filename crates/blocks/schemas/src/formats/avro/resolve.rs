//! Avro's schema resolution: whether a reader's schema can read everything that a writer's allows.
//!
//! The verdicts are those of `SchemaCompatibility` in Apache's Java library, on which Confluent's registry relies. One
//! differs: that class ignores logical types, though another scale or unit turns every amount or time into a different one.

use super::{Avro, Decimal, Field, Named, Shape, Type, split};
use crate::formats::Incompatibility;
use std::collections::{BTreeMap, BTreeSet};

/// Deepest chain of types, which names can make much longer than the nesting of the text.
const DEPTH_MAX: usize = 256;
/// Most comparisons of types, fields and symbols.
const STEPS_MAX: usize = 2_000_000;

pub(super) fn reads(reader: &Avro, writer: &Avro) -> Result<(), Incompatibility> {
    let mut resolution =
        Resolution { readers: &reader.named, writers: &writer.named, ..Resolution::default() };
    let verdict = resolution.kind(&reader.root, &writer.root, 0);
    if verdict.is_err() && resolution.steps > STEPS_MAX {
        return Err(Incompatibility::TooComplex);
    }
    verdict
}

/// A named type of the reader, and one of the writer.
type Pair = (usize, usize);

#[derive(Default)]
struct Resolution<'a> {
    readers: &'a [Named],
    writers: &'a [Named],
    /// A pair counts as compatible from the start of its comparison, which ends recursion.
    verdicts: BTreeMap<Pair, Result<(), Incompatibility>>,
    /// The pairs that count as compatible, in order. When one fails, those after it may have relied on it.
    assumed: Vec<Pair>,
    steps: usize,
}

impl Resolution<'_> {
    fn kind(&mut self, reader: &Type, writer: &Type, depth: usize) -> Result<(), Incompatibility> {
        use Type::{Array, Boolean, Bytes, Double, Float, Int, Long, Map, Null, Union};
        self.steps += if depth > DEPTH_MAX { STEPS_MAX } else { 1 };
        if self.steps > STEPS_MAX {
            return Err(Incompatibility::TooComplex);
        }

        let readers = self.readers;
        let writers = self.writers;
        let depth = depth + 1;
        let mismatch = || Incompatibility::Type {
            written: writer.name(writers).to_owned(),
            read: reader.describe(readers),
        };
        match (reader, writer) {
            (_, Union(branches)) => {
                branches.iter().try_for_each(|branch| self.kind(reader, branch, depth))
            }
            (Union(branches), _) => {
                let mut closest = None;
                for branch in branches {
                    let Err(why) = self.kind(branch, writer, depth) else { return Ok(()) };
                    if split(branch.name(readers)).1 == split(writer.name(writers)).1 {
                        closest = Some(why);
                    }
                }
                Err(closest.unwrap_or_else(mismatch))
            }
            (Array(reader), Array(writer)) | (Map(reader), Map(writer)) => {
                self.kind(reader, writer, depth)
            }
            (Type::Named(reader), Type::Named(writer)) => {
                let new = &readers[*reader];
                let old = &writers[*writer];
                if split(&new.name).1 != split(&old.name).1 && !new.aliases.contains(&old.name) {
                    return Err(Incompatibility::Name {
                        written: old.name.clone(),
                        read: new.name.clone(),
                    });
                }
                self.pair((*reader, *writer), depth)
            }
            (Bytes(reader), Bytes(writer)) => decimals(*reader, *writer),
            (Int(Some(new)), Int(Some(old)))
            | (Long(Some(new)), Int(Some(old)) | Long(Some(old)))
                if new != old =>
            {
                Err(Incompatibility::TimeUnit { written: old, read: new })
            }
            (Null, Null)
            | (Boolean, Boolean)
            | (Int(_), Int(_))
            | (Long(_), Int(_) | Long(_))
            | (Float, Int(_) | Long(_) | Float)
            | (Double, Int(_) | Long(_) | Float | Double)
            | (Bytes(_) | Type::String { .. }, Bytes(_) | Type::String { .. }) => Ok(()),
            _ => Err(mismatch()),
        }
    }

    fn pair(&mut self, pair: Pair, depth: usize) -> Result<(), Incompatibility> {
        if let Some(known) = self.verdicts.get(&pair) {
            return known.clone();
        }

        let before = self.assumed.len();
        self.assumed.push(pair);
        self.verdicts.insert(pair, Ok(()));
        let verdict = self.named(&self.readers[pair.0], &self.writers[pair.1], depth);
        if verdict.is_err() {
            for later in self.assumed.drain(before..) {
                self.verdicts.remove(&later);
            }
            self.verdicts.insert(pair, verdict.clone());
        }
        verdict
    }

    fn named(
        &mut self,
        reader: &Named,
        writer: &Named,
        depth: usize,
    ) -> Result<(), Incompatibility> {
        let name = &reader.name;
        match (&reader.shape, &writer.shape) {
            (Shape::Record(fields), Shape::Record(written)) => {
                self.steps += fields.len() + written.len();
                let written = written.iter().map(|field| (field.name.as_str(), field)).collect();
                fields.iter().try_for_each(|field| {
                    let verdict = self.field(field, &written, depth);
                    verdict.map_err(|cause| Incompatibility::InField {
                        record: split(name).1.to_owned(),
                        field: field.name.clone(),
                        cause: Box::new(cause),
                    })
                })
            }
            (Shape::Enum { symbols, has_default }, Shape::Enum { symbols: written, .. }) => {
                self.steps += written.len();
                match written.difference(symbols).next() {
                    Some(symbol) if !has_default => Err(Incompatibility::MissingSymbol {
                        name: name.clone(),
                        symbol: symbol.clone(),
                    }),
                    _ => Ok(()),
                }
            }
            (Shape::Fixed { size, decimal }, Shape::Fixed { size: written, decimal: was }) => {
                if size != written {
                    return Err(Incompatibility::Size {
                        name: name.clone(),
                        written: *written,
                        read: *size,
                    });
                }
                decimals(*decimal, *was)
            }
            _ => Err(Incompatibility::Shape(name.clone())),
        }
    }

    fn field(
        &mut self,
        field: &Field,
        written: &BTreeMap<&str, &Field>,
        depth: usize,
    ) -> Result<(), Incompatibility> {
        let names: BTreeSet<&String> = field.aliases.iter().chain([&field.name]).collect();
        let mut found = names.into_iter().filter_map(|name| written.get(name.as_str()));
        match (found.next(), found.next()) {
            (Some(only), None) => self.kind(&field.kind, &only.kind, depth),
            (Some(one), Some(other)) => {
                Err(Incompatibility::AmbiguousField(one.name.clone(), other.name.clone()))
            }
            (None, _) if field.default.is_some() => Ok(()),
            (None, _) => Err(Incompatibility::NoDefault),
        }
    }
}

fn decimals(reader: Option<Decimal>, writer: Option<Decimal>) -> Result<(), Incompatibility> {
    match reader.zip(writer) {
        Some((new, old)) if new.scale != old.scale || new.precision < old.precision => {
            let name = |Decimal { precision, scale }| format!("decimal({precision}, {scale})");
            Err(Incompatibility::Type { written: name(old), read: name(new) })
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
#[test]
fn a_time_keeps_its_unit() {
    let schema = |logical: &str| {
        let text = format!(r#"{{"type": "long", "logicalType": "{logical}"}}"#);
        Avro::parse(&text, &[]).unwrap()
    };
    let written = schema("timestamp-millis");
    let refusal = reads(&schema("timestamp-micros"), &written).unwrap_err();
    assert_eq!(refusal.to_string(), "a time in milliseconds cannot be read as one in microseconds");
    for same in ["timestamp-millis", "local-timestamp-millis", "unknown"] {
        assert_eq!(reads(&schema(same), &written), Ok(()), "{same}");
    }
}
