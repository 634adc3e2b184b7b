//! Conversion between JSON and Avro's binary encoding.
//!
//! The JSON is that of the Avro specification: bytes are a string with one character for each, and a logical type is its
//! underlying type. The value of a union is bare, or in "Avro JSON" wrapped in an object that names its branch. The library's
//! own conversion does none of this.
//!
//! So a decimal is its bytes, and the text `"12.34"` would be five of them: another number. Such text is refused. The few
//! decimals whose bytes do look like that are written with a leading zero byte, which does not change their value.

use super::avro_schema::{BRANCHES, DEFAULT, HOLDS_DECIMALS, library_schema, real_name};
use apache_avro::{
    Schema,
    reader::datum::GenericDatumReader,
    schema::{Names, ResolvedSchema, SchemaKind, UnionSchema},
    types::Value as Avro,
    writer::datum::GenericDatumWriter,
};
use serde_json::{Value as Json, json};
use std::collections::BTreeMap;

/// Memory limit of one decoded datum.
const DECODED_BYTES_MAX: usize = 64 << 20;
/// Maximum nesting depth: the limit of the library's decoder.
const DEPTH_MAX: usize = apache_avro::util::DEFAULT_MAX_DECODE_RECURSION_DEPTH;
/// Maximum number of values tried for one datum: finding the branches of nested unions can take exponential time.
const STEPS_MAX: usize = 2_000_000;
/// How JSON spells the floating-point values that it has no number for.
const NOT_FINITE: [(&str, f64); 3] =
    [("NaN", f64::NAN), ("Infinity", f64::INFINITY), ("-Infinity", f64::NEG_INFINITY)];

type Attributes = BTreeMap<String, Json>;

/// Encoder and decoder for one schema.
pub(super) struct Codec {
    schema: Schema,
    names: Names,
    is_avro_json: bool,
    /// Where references define a name twice, this codec takes the first definition, and the alternative takes the last, as
    /// Confluent's Python client does.
    alternative: Option<Box<Self>>,
}

/// What the encoding of one datum has taken so far.
#[derive(Default)]
struct Effort {
    /// The values that were tried.
    steps: usize,
    /// The numbers that have lost digits.
    rounded: usize,
}

fn text(error: impl ToString) -> String {
    error.to_string()
}

impl Codec {
    /// `references` are the schemas that `schema` refers to, directly or not.
    pub(super) fn new(
        schema: &str,
        references: &[String],
        is_avro_json: bool,
    ) -> Result<Self, String> {
        apache_avro::util::max_allocation_bytes(DECODED_BYTES_MAX);
        let reversed: Vec<_> = references.iter().rev().cloned().collect();
        let first = library_schema(schema, references)?;
        let last = library_schema(schema, &reversed).ok().filter(|last| *last != first);
        let alternative = last.and_then(|last| Self::of(last, is_avro_json).ok()).map(Box::new);
        Ok(Self { alternative, ..Self::of(first, is_avro_json)? })
    }

    fn of(schema: Json, is_avro_json: bool) -> Result<Self, String> {
        let schema = Schema::parse(schema).map_err(text)?;
        let resolved = ResolvedSchema::new(&schema).map_err(text)?;
        let names = resolved.get_names().iter();
        let names = names.map(|(name, schema)| (name.clone(), (*schema).clone())).collect();
        Ok(Self { schema, names, is_avro_json, alternative: None })
    }

    pub(super) fn encode(&self, json: &[u8]) -> Result<Vec<u8>, String> {
        let datum = self.write(json)?;
        if self.alternative.as_ref().is_some_and(|other| other.write(json).as_ref() != Ok(&datum)) {
            let why = "its references define a type twice, and readers differ in which they take: move them to one version";
            return Err(why.to_owned());
        }
        Ok(datum)
    }

    fn write(&self, json: &[u8]) -> Result<Vec<u8>, String> {
        let json = serde_json::from_slice(json).map_err(text)?;
        let value = self.avro(&self.schema, &json, self.is_avro_json, 1, &mut Effort::default())?;
        // Confluent's serializers write a value that is nothing but bytes without its length.
        if let (Schema::Bytes, Avro::Bytes(bytes)) = (&self.schema, &value) {
            return Ok(bytes.clone());
        }
        let writer = GenericDatumWriter::builder(&self.schema).build().map_err(text)?;
        writer.write_value_to_vec(value).map_err(text)
    }

    pub(super) fn decode(&self, mut datum: &[u8]) -> Result<Vec<u8>, String> {
        let Some(alternative) = &self.alternative else { return self.read(&mut datum) };
        let whole = |codec: &Self| {
            let mut rest = datum;
            codec.read(&mut rest).ok().filter(|_| rest.is_empty())
        };
        let misfit =
            "the references of its schema define a type twice, and it fits neither definition";
        whole(self).or_else(|| whole(alternative)).ok_or_else(|| misfit.to_owned())
    }

    fn read(&self, datum: &mut &[u8]) -> Result<Vec<u8>, String> {
        let value = if matches!(self.schema, Schema::Bytes) {
            Avro::Bytes(std::mem::take(datum).to_vec())
        } else {
            let reader = GenericDatumReader::builder(&self.schema).build().map_err(text)?;
            reader.read_value(datum).map_err(text)?
        };
        Ok(self.json(&self.schema, value).to_string().into_bytes())
    }

    fn resolved<'a>(&'a self, schema: &'a Schema) -> &'a Schema {
        let Schema::Ref { name } = schema else { return schema };
        self.names.get(name).unwrap_or(schema)
    }

    /// `json` as a value of `schema`; unions in it are `wrapped` or bare.
    fn avro(
        &self,
        schema: &Schema,
        json: &Json,
        wrapped: bool,
        depth: usize,
        effort: &mut Effort,
    ) -> Result<Avro, String> {
        effort.steps += 1;
        let depth = depth + usize::from(matches!(schema, Schema::Ref { .. }));
        if depth > DEPTH_MAX || effort.steps > STEPS_MAX {
            return Err("it is too large or nested too deeply".to_owned());
        }
        let mut inner = |schema, json, wrapped| self.avro(schema, json, wrapped, depth + 1, effort);
        let bytes = |text: &str| {
            text.chars().map(|one| u8::try_from(one).ok()).collect::<Option<Vec<u8>>>()
        };
        let value = match (self.resolved(schema), json) {
            (Schema::Null, Json::Null) => Some(Avro::Null),
            (Schema::Boolean, _) => json.as_bool().map(Avro::Boolean),
            (Schema::Int, _) => json.as_i64().and_then(|n| n.try_into().ok()).map(Avro::Int),
            (Schema::Long, _) => json.as_i64().map(Avro::Long),
            (Schema::Float, _) => double(json)
                .filter(|number| (*number as f32).is_finite() == number.is_finite())
                .map(|number| Avro::Float(number as f32)),
            (Schema::Double, _) => double(json).map(Avro::Double),
            (Schema::String, _) => json.as_str().map(Avro::from),
            (Schema::Bytes, Json::String(text)) => bytes(text).map(Avro::Bytes),
            (Schema::Fixed(fixed), Json::String(text)) => bytes(text)
                .filter(|all| all.len() == fixed.size)
                .map(|all| Avro::Fixed(fixed.size, all)),
            (Schema::Enum(known), Json::String(text)) => {
                let found = (0..).zip(&known.symbols).find(|(_, symbol)| *symbol == text);
                found.map(|(index, symbol)| Avro::Enum(index, symbol.clone()))
            }
            (Schema::Array(array), Json::Array(items)) => {
                let items = items.iter().map(|item| {
                    unmistakable(&array.attributes, inner(&array.items, item, wrapped)?)
                });
                Some(Avro::Array(items.collect::<Result<_, _>>()?))
            }
            (Schema::Map(map), Json::Object(members)) => {
                let members = members.iter().map(|(key, one)| {
                    Ok((
                        key.clone(),
                        unmistakable(&map.attributes, inner(&map.types, one, wrapped)?)?,
                    ))
                });
                Some(Avro::Map(members.collect::<Result<_, String>>()?))
            }
            (Schema::Record(record), Json::Object(members)) => {
                if let Some(key) =
                    members.keys().find(|key| record.fields.iter().all(|field| field.name != **key))
                {
                    return Err(format!("{key:.100}: no such field"));
                }
                let fields = record.fields.iter().map(|field| {
                    let value =
                        match (members.get(&field.name), field.custom_attributes.get(DEFAULT)) {
                            (Some(given), _) => inner(&field.schema, given, wrapped),
                            (None, Some(default)) => inner(&field.schema, default, false),
                            (None, None) => Err("missing".to_owned()),
                        };
                    let value = value.and_then(|it| unmistakable(&field.custom_attributes, it));
                    Ok((field.name.clone(), value.map_err(|why| format!("{}: {why}", field.name))?))
                });
                Some(Avro::Record(fields.collect::<Result<_, String>>()?))
            }
            (Schema::Union(union), _) => self.branch(union, json, wrapped, depth, effort),
            _ => None,
        };
        effort.rounded += usize::from(value.as_ref().is_some_and(|it| is_rounded(it, json)));
        value.ok_or_else(|| format!("expected {}", type_name(schema)))
    }

    /// `json` in the first branch of `union` that rounds the fewest of its numbers.
    fn branch(
        &self,
        union: &UnionSchema,
        json: &Json,
        wrapped: bool,
        depth: usize,
        effort: &mut Effort,
    ) -> Option<Avro> {
        let (before, mut best) = (effort.rounded, None::<(usize, Avro)>);
        for (index, branch) in branches(union) {
            let json =
                if wrapped && !json.is_null() { unwrapped(json, branch) } else { Some(json) };
            effort.rounded = 0;
            let value = json.and_then(|it| self.avro(branch, it, wrapped, depth + 1, effort).ok());
            let is_better = best.as_ref().is_none_or(|(rounded, _)| effort.rounded < *rounded);
            if let Some(value) = value.filter(|_| is_better) {
                best = Some((effort.rounded, Avro::Union(index, Box::new(value))));
                if effort.rounded == 0 {
                    break;
                }
            }
        }
        effort.rounded = before + best.as_ref().map_or(0, |(rounded, _)| *rounded);
        best.map(|(_, value)| value)
    }

    /// The JSON of a value in a field, array or map with the attributes `holder`.
    fn held(&self, holder: &Attributes, schema: &Schema, value: Avro) -> Json {
        let mut json = self.json(schema, padded(holder, value));
        let names = holder.get(BRANCHES).and_then(Json::as_array).filter(|_| self.is_avro_json);
        for name in names.into_iter().flatten().filter_map(Json::as_str) {
            let (plain, _) = name.split_once('.').unwrap_or_default();
            if let Some(inner) = json.get_mut(plain) {
                json = json!({ name: inner.take() });
            }
        }
        json
    }

    fn json(&self, schema: &Schema, value: Avro) -> Json {
        match (self.resolved(schema), value) {
            (_, Avro::Bytes(bytes) | Avro::Fixed(_, bytes)) => {
                Json::String(bytes.into_iter().map(char::from).collect())
            }
            (_, Avro::Float(number)) => float(widened(number)),
            (_, Avro::Double(number)) => float(number),
            (Schema::Array(array), Avro::Array(items)) => items
                .into_iter()
                .map(|item| self.held(&array.attributes, &array.items, item))
                .collect(),
            (Schema::Map(map), Avro::Map(members)) => members
                .into_iter()
                .map(|(key, one)| (key, self.held(&map.attributes, &map.types, one)))
                .collect(),
            (Schema::Record(record), Avro::Record(values)) => {
                let fields = record.fields.iter().zip(values);
                fields
                    .map(|(field, (name, one))| {
                        (name, self.held(&field.custom_attributes, &field.schema, one))
                    })
                    .collect()
            }
            (Schema::Union(union), Avro::Union(index, value)) => {
                let branch = union.variants().get(index as usize).unwrap_or(&Schema::Null);
                let json = self.json(branch, *value);
                if self.is_avro_json && !json.is_null() {
                    json!({ type_name(branch): json })
                } else {
                    json
                }
            }
            (_, scalar) => scalar.try_into().unwrap_or_default(),
        }
    }
}

/// The value that `json` wraps, if it names `branch`: as `long`, or with a logical type as `long.timestamp-millis`.
fn unwrapped<'a>(json: &'a Json, branch: &Schema) -> Option<&'a Json> {
    let name = type_name(branch);
    let is_logical = |key: &str| branch.name().is_none() && key.split('.').next() == Some(&name);
    let mut members = json.as_object()?.iter();
    members.find(|(key, _)| **key == name || is_logical(key)).map(|(_, inner)| inner)
}

fn double(json: &Json) -> Option<f64> {
    let named = || NOT_FINITE.iter().find(|(name, _)| json == name).map(|(_, number)| *number);
    json.as_f64().or_else(named)
}

/// The double with the digits of `number`, not the nearest one.
fn widened(number: f32) -> f64 {
    number.to_string().parse().unwrap_or(number.into())
}

/// Whether `value` is a number that lacks digits of `json`.
fn is_rounded(value: &Avro, json: &Json) -> bool {
    let kept = match value {
        Avro::Float(number) => widened(*number),
        Avro::Double(number) => *number,
        _ => return false,
    };
    json.as_i64().is_some_and(|whole| kept as i128 != whole.into())
        || json.as_f64().is_some_and(|given| given.to_bits() != kept.to_bits())
}

fn float(number: f64) -> Json {
    let is_same = |other: f64| other == number || other.is_nan() && number.is_nan();
    let named = NOT_FINITE.iter().find(|(_, other)| is_same(*other));
    named.map_or_else(|| number.into(), |(name, _)| (*name).into())
}

/// The bytes of `value`, if it is a decimal that reads like `12.34`. `holder` are the attributes of its field, array or map.
fn like_text<'a>(holder: &Attributes, value: &'a mut Avro) -> Option<&'a mut Vec<u8>> {
    match value {
        Avro::Union(_, inner) => like_text(holder, inner),
        Avro::Bytes(bytes) if holder.contains_key(HOLDS_DECIMALS) => {
            let text = std::str::from_utf8(bytes).ok()?;
            let (whole, fraction) = text.strip_prefix('-').unwrap_or(text).split_once('.')?;
            let are_digits =
                |part: &str| !part.is_empty() && part.bytes().all(|it| it.is_ascii_digit());
            (are_digits(whole) && are_digits(fraction)).then_some(bytes)
        }
        _ => None,
    }
}

/// Refuses a decimal that was probably meant as text.
fn unmistakable(holder: &Attributes, mut value: Avro) -> Result<Avro, String> {
    if like_text(holder, &mut value).is_some() {
        return Err(r#"a decimal is the bytes of its unscaled value, not its digits: 12.34 is "\u0004\u00d2" at scale 2; if these are the bytes, put \u0000 before them"#.to_owned());
    }
    Ok(value)
}

/// `value` in a form that [`unmistakable`] accepts.
fn padded(holder: &Attributes, mut value: Avro) -> Avro {
    if let Some(bytes) = like_text(holder, &mut value) {
        bytes.insert(0, 0);
    }
    value
}

/// The branches of `union` with their indexes, in the order in which they are tried: a number takes the one that keeps the most
/// of its digits.
fn branches(union: &UnionSchema) -> impl Iterator<Item = (u32, &Schema)> {
    let mut all: Vec<_> = (0..).zip(union.variants()).collect();
    all.sort_by_key(|(_, one)| (matches!(one, Schema::Float), matches!(one, Schema::Double)));
    all.into_iter()
}

fn type_name(schema: &Schema) -> String {
    match (schema, schema.name()) {
        (_, Some(name)) => real_name(&name.fullname(None)),
        (Schema::Union(union), _) => {
            union.variants().iter().map(type_name).collect::<Vec<_>>().join(" or ")
        }
        _ => format!("{:?}", SchemaKind::from(schema)).to_lowercase(),
    }
}

#[cfg(test)]
mod tests {
    use super::Codec;
    use serde_json::{Value, json};

    const SCHEMA: &str = r#"{"type": "record", "name": "Order", "namespace": "shop", "fields": [
        {"name": "at", "type": {"type": "long", "logicalType": "timestamp-millis"}},
        {"name": "raw", "type": "bytes", "default": ""},
        {"name": "size", "type": {"type": "enum", "name": "Size", "symbols": ["S", "L"]}, "default": "L"},
        {"name": "rates", "type": {"type": "map", "values": {"type": "array", "items": "float"}}, "default": {}},
        {"name": "next", "type": ["null", "string", "Order"], "default": null}]}"#;

    #[test]
    fn referenced_types_are_encoded_as_if_they_were_inline() {
        let references = [
            r#"{"type": "enum", "name": "Country", "namespace": "geo", "symbols": ["DE", "FR"]}"#,
            r#"{"type": "record", "name": "geo.Address", "fields": [{"name": "country", "type": "Country"}]}"#,
        ];
        let codec = Codec::new(r#"["null", "geo.Address"]"#, &references.map(str::to_owned), false)
            .unwrap();
        assert_eq!(codec.encode(br#"{"country":"FR"}"#).unwrap(), [2, 2]);
        assert_eq!(codec.decode(&[2, 2]).unwrap(), br#"{"country":"FR"}"#);
    }

    #[test]
    fn of_two_definitions_of_a_name_the_one_that_fits_the_value_counts() {
        let record = |more| {
            format!(
                r#"{{"type":"record","name":"M","fields":[{{"name":"a","type":"int"}}{more}]}}"#
            )
        };
        let added = r#",{"name":"b","type":"int"}"#;
        for references in [["", added], [added, ""]] {
            let codec = Codec::new(r#""M""#, &references.map(record), false).unwrap();
            assert_eq!(codec.decode(&[2]).unwrap(), br#"{"a":1}"#);
            assert_eq!(codec.decode(&[2, 4]).unwrap(), br#"{"a":1,"b":2}"#);
            codec.decode(&[2, 4, 6]).unwrap_err();
            codec.encode(br#"{"a":1}"#).unwrap_err();
            codec.encode(br#"{"a":1,"b":2}"#).unwrap_err();
        }
    }

    #[test]
    fn whatever_a_registry_accepts_can_be_decoded() {
        let address = r#"{"type": "error", "name": "Gr\u00f6e", "doc": null, "aliases": ["old-name"], "fields": [
            {"name": "h\u00f6he", "type": ["null", "int"], "default": "null"}]}"#;
        let inner = format!(
            r#"{{"type": "record", "name": "c.Inner", "fields": [{{"name": "size", "type": {}}}]}}"#,
            address.replacen('{', r#"{"namespace": "", "#, 1)
        );
        let schema = r#"{"type": "record", "name": "c.Root", "fields": [{"name": "a", "type": ["null", "Gr\u00f6e"]}, {"name": "b", "type": "Inner"}]}"#;
        let codec =
            Codec::new(schema, &[address.to_owned(), address.to_owned(), inner], true).unwrap();
        let json = json!({ "a": { "Gr\u{f6}e": { "h\u{f6}he": { "int": 3 } } }, "b": { "size": { "h\u{f6}he": null } } });
        assert_eq!(
            serde_json::from_slice::<Value>(&codec.decode(&[2, 2, 6, 0]).unwrap()).unwrap(),
            json
        );
        assert_eq!(codec.encode(json.to_string().as_bytes()).unwrap(), [2, 2, 6, 0]);
    }

    #[test]
    fn both_forms_of_json_have_the_same_binary_encoding() {
        let inner = |next| json!({"at": -1, "raw": "", "size": "L", "rates": {}, "next": next});
        let outer = |next| json!({"at": 27, "raw": "\u{ff}", "size": "S", "rates": {"k": [0.1]}, "next": next});
        let binary = b"\x36\x02\xff\0\x02\x02k\x02\xcd\xcc\xcc\x3d\0\0\x04\x01\0\x02\0\x02\x02x";
        for (is_avro_json, json) in [
            (false, outer(inner(json!("x")))),
            (true, outer(json!({"shop.Order": inner(json!({"string": "x"}))}))),
        ] {
            let codec = Codec::new(SCHEMA, &[], is_avro_json).unwrap();
            assert_eq!(codec.encode(json.to_string().as_bytes()).unwrap(), binary);
            assert_eq!(
                serde_json::from_slice::<Value>(&codec.decode(binary).unwrap()).unwrap(),
                json
            );
            assert_eq!(codec.encode(br#"{"at": 0}"#).unwrap(), b"\0\0\x02\0\0");
        }
    }

    #[test]
    fn a_branch_is_named_with_its_logical_type() {
        let schema = r#"{"type": "array", "items": ["int", {"type": "long", "logicalType": "timestamp-millis"}]}"#;
        let (codec, binary) = (Codec::new(schema, &[], true).unwrap(), [4, 2, 2, 0, 4, 0]);
        let named = r#"[{"long.timestamp-millis":1},{"int":2}]"#;
        assert_eq!(codec.decode(&binary).unwrap(), named.as_bytes());
        for json in [named, r#"[{"long":1},{"int":2}]"#] {
            assert_eq!(codec.encode(json.as_bytes()).unwrap(), binary);
        }
    }

    #[test]
    fn values_that_do_not_match_the_schema_are_rejected() {
        let codec = Codec::new(SCHEMA, &[], false).unwrap();
        for (json, why) in [
            ("{}", "at: missing"),
            (r#"{"at": "1"}"#, "at: expected long"),
            (r#"{"at": 1, "other": 1}"#, "other: no such field"),
            (r#"{"at": 1, "next": 1}"#, "next: expected null or string or shop.Order"),
        ] {
            assert_eq!(codec.encode(json.as_bytes()).unwrap_err(), why);
        }
        for datum in [&b"\x36"[..], b"\0\xfe\xff\xff\xff\x0f", &b"\0\0\0\0\x04".repeat(10_000)] {
            codec.decode(datum).unwrap_err();
        }
        // Every depth that can be encoded can be decoded.
        let nested =
            |depth| format!("{}null{}", r#"{"at": 1, "next": "#.repeat(depth), "}".repeat(depth));
        let written: Vec<_> =
            (1..50).flat_map(|depth| codec.encode(nested(depth).as_bytes())).collect();
        assert!(written.len() > 5 && written.iter().all(|datum| codec.decode(datum).is_ok()));
    }

    #[test]
    fn the_digits_of_a_decimal_are_not_taken_for_its_bytes() {
        let decimal =
            json!({"type": "bytes", "logicalType": "decimal", "precision": 18, "scale": 2});
        let codec = |kind: Value| {
            let record =
                json!({"type": "record", "name": "R", "fields": [{"name": "a", "type": kind}]});
            Codec::new(&record.to_string(), &[], false).unwrap()
        };
        for (kind, value) in [
            (decimal.clone(), json!("12.34")),
            (json!(["null", decimal]), json!("-0.5")),
            (json!({"type": "array", "items": decimal}), json!(["12.34"])),
            (json!({"type": "map", "values": decimal}), json!({"k": "12.34"})),
        ] {
            let why = codec(kind).encode(json!({"a": value}).to_string().as_bytes()).unwrap_err();
            assert!(why.starts_with("a: a decimal is the bytes"), "{why}");
        }
        codec(json!("bytes")).encode(br#"{"a": "12.34"}"#).unwrap();
        let codec = codec(decimal);
        assert_eq!(codec.encode(br#"{"a": "\u0004\u00d2"}"#).unwrap(), b"\x04\x04\xd2");
        // What was read can be written again.
        assert_eq!(codec.encode(&codec.decode(b"\x061.5").unwrap()).unwrap(), b"\x08\x001.5");
    }

    #[test]
    fn numbers_that_json_lacks_are_named() {
        for kind in [r#""float""#, r#"["null", "double"]"#] {
            let codec = Codec::new(kind, &[], false).unwrap();
            for json in [r#""NaN""#, r#""Infinity""#, r#""-Infinity""#] {
                let datum = codec.encode(json.as_bytes()).unwrap();
                assert_eq!(codec.decode(&datum).unwrap(), json.as_bytes());
            }
        }
    }

    #[test]
    fn bytes_alone_have_no_length() {
        for schema in [r#""bytes""#, r#"{"type": "bytes"}"#] {
            let codec = Codec::new(schema, &[], false).unwrap();
            assert_eq!(codec.encode(br#""abc""#).unwrap(), b"abc");
            assert_eq!(codec.decode(b"\x04ab").unwrap(), br#""\u0004ab""#);
        }
    }

    #[test]
    fn a_number_in_a_union_keeps_its_digits() {
        let codec = Codec::new(r#"["float", "double", "long"]"#, &[], false).unwrap();
        for number in ["9007199254740993", "0.123456789012"] {
            let datum = codec.encode(number.as_bytes()).unwrap();
            assert_eq!(codec.decode(&datum).unwrap(), number.as_bytes());
        }
        let record = |name, kind| json!({"type": "record", "name": name, "fields": [{"name": "n", "type": kind}]});
        let nested =
            json!([record("A", "float"), record("B", "double"), {"type": "map", "values": "long"}]);
        let codec = Codec::new(&nested.to_string(), &[], false).unwrap();
        for (branch, number) in [(0, "0.1"), (2, "0.123456789012"), (4, "9007199254740993")] {
            let json = format!(r#"{{"n":{number}}}"#).into_bytes();
            let datum = codec.encode(&json).unwrap();
            assert_eq!((datum[0], codec.decode(&datum).unwrap()), (branch, json));
        }
        assert!(Codec::new(r#""float""#, &[], false).unwrap().encode(b"1e300").is_err());
    }
}
