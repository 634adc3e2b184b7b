//! Conversion between JSON and Avro's binary encoding.
//!
//! The JSON is that of the Avro specification: bytes are a string with one character for each, and a logical type is its
//! underlying type. The value of a union is bare, or in "Avro JSON" wrapped in an object that names its branch. The library's
//! own conversion does none of this.
//!
//! So a decimal is its bytes, and the text `"12.34"` would be five of them: another number. Such text is refused. The few
//! decimals whose bytes do look like that are written with a leading zero byte, which does not change their value.
//! On request, a decimal is [its amount](super::avro_decimal) instead.

use super::{
    avro_decimal::{DecimalError, DecimalType, Decimals, rounded_numbers},
    avro_schema::{BRANCHES, DECIMAL, DEFAULT, InvalidSchema, library_schema, real_name},
};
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

/// How values are written in JSON. The default is the form that a field's default has.
#[derive(Clone, Copy, Default)]
pub(super) struct JsonForm {
    /// Whether a union names its branch.
    pub(super) is_avro_json: bool,
    pub(super) decimals: Decimals,
}

/// Where a value stands in a datum.
#[derive(Clone, Copy)]
struct Place<'a> {
    /// The attributes of its field, array or map.
    holder: &'a Attributes,
    form: JsonForm,
    depth: usize,
}

/// Encoder and decoder for one schema.
pub(super) struct Codec {
    schema: Schema,
    names: Names,
    /// The attributes that a field of this schema would have.
    root: Attributes,
    form: JsonForm,
    pub(super) has_decimals: bool,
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
    /// The numbers that had lost digits in parsing already, and so cannot be decimals.
    rounded_in_parsing: Vec<u64>,
}

/// A value in a branch of a union that it fits.
struct Candidate {
    value: Avro,
    /// How many of its numbers lose digits in that branch.
    rounded: usize,
}

/// Why a schema cannot be used, or a value does not fit it.
#[derive(Debug, thiserror::Error)]
pub(super) enum AvroError {
    #[error(transparent)]
    Schema(#[from] InvalidSchema),
    #[error(transparent)]
    Library(#[from] apache_avro::Error),
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error(transparent)]
    Decimal(#[from] DecimalError),
    #[error(
        "its references define a type twice, and readers differ in which they take: move them to one version"
    )]
    DefinitionsDiffer,
    #[error("the references of its schema define a type twice, and it fits neither definition")]
    FitsNeitherDefinition,
    #[error("it is too large or nested too deeply")]
    TooComplex,
    #[error("{0}: no such field")]
    UnknownField(String),
    #[error("missing")]
    Missing,
    #[error("{field}: {error}")]
    InField { field: String, error: Box<Self> },
    #[error("expected {0}")]
    WrongType(String),
    #[error(r#"a decimal is the bytes of its unscaled value, not its digits, unless the component has "avroDecimals: number"; if these are the bytes, put \u0000 before them"#)]
    DecimalAsText,
}

impl Codec {
    /// `references` are the schemas that `schema` refers to, directly or not.
    pub(super) fn new(
        schema: &str,
        references: &[String],
        form: JsonForm,
    ) -> Result<Self, AvroError> {
        apache_avro::util::max_allocation_bytes(DECODED_BYTES_MAX);

        // The order of the references matters only if they define a name twice.
        let reversed: Vec<_> = references.iter().rev().cloned().collect();
        let first = library_schema(schema, references)?;
        let alternative = match library_schema(schema, &reversed) {
            Ok(last) if last != first => Self::of(last, form).ok().map(Box::new),
            _ => None,
        };
        Ok(Self { alternative, ..Self::of(first, form)? })
    }

    fn of(mut field: Json, form: JsonForm) -> Result<Self, AvroError> {
        let has_decimals = field.to_string().contains(DECIMAL);
        let schema = Schema::parse(field["type"].take())?;
        let root = serde_json::from_value(field)?;
        let resolved = ResolvedSchema::new(&schema)?;
        let names = resolved.get_names().iter();
        let names = names.map(|(name, schema)| (name.clone(), (*schema).clone())).collect();
        Ok(Self { schema, names, root, form, has_decimals, alternative: None })
    }

    pub(super) fn encode(&self, json: &[u8]) -> Result<Vec<u8>, AvroError> {
        let datum = self.write(json)?;
        // A reader may take either definition, so the datum must be the same under both.
        if let Some(alternative) = &self.alternative
            && !alternative.write(json).is_ok_and(|written| written == datum)
        {
            return Err(AvroError::DefinitionsDiffer);
        }
        Ok(datum)
    }

    fn write(&self, document: &[u8]) -> Result<Vec<u8>, AvroError> {
        let json = serde_json::from_slice(document)?;
        let mut effort = Effort::default();
        if self.has_decimals && self.form.decimals != Decimals::Bytes {
            effort.rounded_in_parsing = rounded_numbers(document);
        }

        let place = Place { holder: &self.root, form: self.form, depth: 1 };
        let value = self.avro_value(&self.schema, &json, place, &mut effort)?;
        // Confluent's serializers write a value that is nothing but bytes without its length.
        if let (Schema::Bytes, Avro::Bytes(bytes)) = (&self.schema, &value) {
            return Ok(bytes.clone());
        }
        let writer = GenericDatumWriter::builder(&self.schema).build()?;
        Ok(writer.write_value_to_vec(value)?)
    }

    pub(super) fn decode(&self, mut datum: &[u8]) -> Result<Vec<u8>, AvroError> {
        let Some(alternative) = &self.alternative else { return self.read(&mut datum) };

        // Bytes that are left over show that the writer took the other definition.
        let read_whole = |codec: &Self| {
            let mut rest = datum;
            let json = codec.read(&mut rest).ok()?;
            rest.is_empty().then_some(json)
        };

        read_whole(self).or_else(|| read_whole(alternative)).ok_or(AvroError::FitsNeitherDefinition)
    }

    fn read(&self, datum: &mut &[u8]) -> Result<Vec<u8>, AvroError> {
        let value = if matches!(self.schema, Schema::Bytes) {
            Avro::Bytes(std::mem::take(datum).to_vec())
        } else {
            let reader = GenericDatumReader::builder(&self.schema).build()?;
            reader.read_value(datum)?
        };
        Ok(self.json_value(&self.root, &self.schema, value)?.to_string().into_bytes())
    }

    fn resolved<'a>(&'a self, schema: &'a Schema) -> &'a Schema {
        let Schema::Ref { name } = schema else { return schema };
        self.names.get(name).unwrap_or(schema)
    }

    /// The type of `schema`, if it is a decimal that `form` writes as an amount.
    fn amount_type(
        &self,
        holder: &Attributes,
        schema: &Schema,
        form: JsonForm,
    ) -> Option<DecimalType> {
        let attributes = match self.resolved(schema) {
            _ if form.decimals == Decimals::Bytes => return None,
            Schema::Bytes => holder,
            Schema::Fixed(fixed) => &fixed.attributes,
            _ => return None,
        };
        DecimalType::of(attributes.get(DECIMAL)?)
    }

    /// `json` as a value of `schema`.
    fn avro_value(
        &self,
        schema: &Schema,
        json: &Json,
        place: Place<'_>,
        effort: &mut Effort,
    ) -> Result<Avro, AvroError> {
        effort.steps += 1;
        let form = place.form;
        let depth = place.depth + usize::from(matches!(schema, Schema::Ref { .. }));
        if depth > DEPTH_MAX || effort.steps > STEPS_MAX {
            return Err(AvroError::TooComplex);
        }

        if let Some(decimal) = self.amount_type(place.holder, schema, form) {
            let bytes = decimal.encode(json, &effort.rounded_in_parsing)?;
            let is_fixed = !matches!(schema, Schema::Bytes);
            return Ok(if is_fixed { Avro::Fixed(bytes.len(), bytes) } else { Avro::Bytes(bytes) });
        }

        let mut nested = |holder: &Attributes, schema: &Schema, json: &Json, form: JsonForm| {
            let value =
                self.avro_value(schema, json, Place { holder, form, depth: depth + 1 }, effort)?;
            if form.decimals == Decimals::Bytes {
                refuse_text_like(holder, value)
            } else {
                Ok(value)
            }
        };
        let value = match (self.resolved(schema), json) {
            (Schema::Array(array), Json::Array(items)) => {
                let items =
                    items.iter().map(|item| nested(&array.attributes, &array.items, item, form));
                Some(Avro::Array(items.collect::<Result<_, _>>()?))
            }
            (Schema::Map(map), Json::Object(members)) => {
                let members = members.iter().map(|(key, member)| {
                    Ok((key.clone(), nested(&map.attributes, &map.types, member, form)?))
                });
                Some(Avro::Map(members.collect::<Result<_, AvroError>>()?))
            }
            (Schema::Record(record), Json::Object(members)) => {
                if let Some(key) =
                    members.keys().find(|key| record.fields.iter().all(|field| field.name != **key))
                {
                    return Err(AvroError::UnknownField(format!("{key:.100}")));
                }

                let fields = record.fields.iter().map(|field| {
                    let holder = &field.custom_attributes;
                    let value = match (members.get(&field.name), holder.get(DEFAULT)) {
                        (Some(member), _) => nested(holder, &field.schema, member, form),
                        (None, Some(default)) => {
                            nested(holder, &field.schema, default, JsonForm::default())
                        }
                        (None, None) => Err(AvroError::Missing),
                    };

                    let value = value.map_err(|error| AvroError::InField {
                        field: field.name.clone(),
                        error: Box::new(error),
                    })?;
                    Ok((field.name.clone(), value))
                });
                Some(Avro::Record(fields.collect::<Result<_, AvroError>>()?))
            }
            (Schema::Union(union), _) => {
                self.union_value(union, json, Place { depth: depth + 1, ..place }, effort)?
            }
            (other, _) => scalar(other, json),
        };

        effort.rounded += usize::from(value.as_ref().is_some_and(|value| is_rounded(value, json)));
        value.ok_or_else(|| AvroError::WrongType(type_name(schema)))
    }

    /// `json` in the first branch of `union` that rounds the fewest of its numbers.
    fn union_value(
        &self,
        union: &UnionSchema,
        json: &Json,
        place: Place<'_>,
        effort: &mut Effort,
    ) -> Result<Option<Avro>, AvroError> {
        let is_wrapped = place.form.is_avro_json && !json.is_null();
        let is_amount =
            |branch: &Schema| self.amount_type(place.holder, branch, place.form).is_some();

        // Bare text such as "12" can be an amount or a string, and a guess would change its meaning.
        if !is_wrapped && json.is_string() && union.variants().iter().any(is_amount) {
            let fitting = union
                .variants()
                .iter()
                .filter(|variant| self.avro_value(variant, json, place, effort).is_ok());
            let (amounts, others): (Vec<_>, Vec<_>) =
                fitting.partition(|variant| is_amount(variant));
            if !amounts.is_empty() && !others.is_empty() {
                return Err(DecimalError::Ambiguous.into());
            }
        }

        // Each branch counts its rounded numbers from zero, and only the count of the chosen one is kept.
        let rounded_before = effort.rounded;
        let mut best = None::<Candidate>;

        // Why a decimal or an optional value does not fit says more than a list of the branches.
        let is_optional = union.is_nullable() && union.variants().len() == 2;
        let mut refusal = None;
        for (index, branch) in branches(union) {
            let json = if is_wrapped { unwrapped(json, branch) } else { Some(json) };
            let Some(json) = json else { continue };

            effort.rounded = 0;
            match self.avro_value(branch, json, place, effort) {
                Ok(value) if best.as_ref().is_none_or(|best| effort.rounded < best.rounded) => {
                    let value = Avro::Union(index, Box::new(value));
                    best = Some(Candidate { value, rounded: effort.rounded });
                    if effort.rounded == 0 {
                        break;
                    }
                }
                Err(why) if is_amount(branch) || is_optional && !matches!(branch, Schema::Null) => {
                    refusal = Some(why);
                }
                _ => {}
            }
        }

        effort.rounded = rounded_before + best.as_ref().map_or(0, |best| best.rounded);
        match (best, refusal) {
            (Some(best), _) => Ok(Some(best.value)),
            (None, Some(why)) => Err(why),
            (None, None) => Ok(None),
        }
    }

    /// The JSON of a value in a field, array or map with the attributes `holder`.
    fn member_json(
        &self,
        holder: &Attributes,
        schema: &Schema,
        value: Avro,
    ) -> Result<Json, DecimalError> {
        let mut json = self.json_value(holder, schema, pad_text_like(holder, value))?;
        if !self.form.is_avro_json {
            return Ok(json);
        }

        // Dapr names some branches with their logical type, as in `long.timestamp-millis`.
        let names = holder.get(BRANCHES).and_then(Json::as_array);
        for name in names.into_iter().flatten().filter_map(Json::as_str) {
            let (plain, _) = name.split_once('.').unwrap_or_default();
            if let Some(inner) = json.get_mut(plain) {
                json = json!({ name: inner.take() });
            }
        }
        Ok(json)
    }

    fn json_value(
        &self,
        holder: &Attributes,
        schema: &Schema,
        value: Avro,
    ) -> Result<Json, DecimalError> {
        match (self.resolved(schema), value) {
            (_, Avro::Bytes(bytes) | Avro::Fixed(_, bytes)) => {
                match self.amount_type(holder, schema, self.form) {
                    Some(decimal) => decimal.decode(&bytes, self.form.decimals),
                    None => Ok(Json::String(bytes.into_iter().map(char::from).collect())),
                }
            }
            (_, Avro::Float(number)) => Ok(float_json(widened(number))),
            (_, Avro::Double(number)) => Ok(float_json(number)),
            (Schema::Array(array), Avro::Array(items)) => items
                .into_iter()
                .map(|item| self.member_json(&array.attributes, &array.items, item))
                .collect(),
            (Schema::Map(map), Avro::Map(members)) => members
                .into_iter()
                .map(|(key, value)| {
                    Ok((key, self.member_json(&map.attributes, &map.types, value)?))
                })
                .collect(),
            (Schema::Record(record), Avro::Record(values)) => {
                let fields = record.fields.iter().zip(values);
                fields
                    .map(|(field, (name, value))| {
                        let holder = &field.custom_attributes;
                        Ok((name, self.member_json(holder, &field.schema, value)?))
                    })
                    .collect()
            }
            (Schema::Union(union), Avro::Union(index, value)) => {
                let branch = union.variants().get(index as usize).unwrap_or(&Schema::Null);
                let json = self.json_value(holder, branch, *value)?;
                let is_wrapped = self.form.is_avro_json && !json.is_null();
                Ok(if is_wrapped { json!({ type_name(branch): json }) } else { json })
            }
            (_, scalar) => Ok(scalar.try_into().unwrap_or_default()),
        }
    }
}

/// `json` as a value of a `schema` that contains no other values.
fn scalar(schema: &Schema, json: &Json) -> Option<Avro> {
    let bytes = |text: &str| {
        text.chars().map(|character| u8::try_from(character).ok()).collect::<Option<Vec<u8>>>()
    };
    match (schema, json) {
        (Schema::Null, Json::Null) => Some(Avro::Null),
        (Schema::Boolean, _) => json.as_bool().map(Avro::Boolean),
        (Schema::Int, _) => i32::try_from(json.as_i64()?).ok().map(Avro::Int),
        (Schema::Long, _) => json.as_i64().map(Avro::Long),
        (Schema::Float, _) => {
            let number = as_double(json)?;
            let narrowed = number as f32;
            // A number may lose digits, but must not become infinite.
            (narrowed.is_finite() == number.is_finite()).then_some(Avro::Float(narrowed))
        }
        (Schema::Double, _) => as_double(json).map(Avro::Double),
        (Schema::String, _) => json.as_str().map(Avro::from),
        (Schema::Bytes, Json::String(text)) => bytes(text).map(Avro::Bytes),
        (Schema::Fixed(fixed), Json::String(text)) => {
            let content = bytes(text)?;
            (content.len() == fixed.size).then_some(Avro::Fixed(fixed.size, content))
        }
        (Schema::Enum(enumeration), Json::String(text)) => {
            let matching = (0..).zip(&enumeration.symbols).find(|(_, symbol)| *symbol == text);
            matching.map(|(index, symbol)| Avro::Enum(index, symbol.clone()))
        }
        _ => None,
    }
}

/// The value that `json` wraps, if it names `branch`: as `long`, or with a logical type as `long.timestamp-millis`.
fn unwrapped<'a>(json: &'a Json, branch: &Schema) -> Option<&'a Json> {
    let name = type_name(branch);
    let is_logical = |key: &str| branch.name().is_none() && key.split('.').next() == Some(&name);
    let mut members = json.as_object()?.iter();
    members.find(|(key, _)| **key == name || is_logical(key)).map(|(_, inner)| inner)
}

fn as_double(json: &Json) -> Option<f64> {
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
        || json.as_f64().is_some_and(|written| written.to_bits() != kept.to_bits())
}

fn float_json(number: f64) -> Json {
    let is_same = |other: f64| other == number || other.is_nan() && number.is_nan();
    let named = NOT_FINITE.iter().find(|(_, other)| is_same(*other));
    named.map_or_else(|| number.into(), |(name, _)| (*name).into())
}

/// The bytes of `value`, if it is a decimal that reads like `12.34`. `holder` are the attributes of its field, array or map.
fn text_like_decimal<'a>(holder: &Attributes, value: &'a mut Avro) -> Option<&'a mut Vec<u8>> {
    match value {
        Avro::Union(_, inner) => text_like_decimal(holder, inner),
        Avro::Bytes(bytes) if holder.contains_key(DECIMAL) => {
            let text = std::str::from_utf8(bytes).ok()?;
            let (whole, fraction) = text.strip_prefix('-').unwrap_or(text).split_once('.')?;
            let are_digits =
                |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
            (are_digits(whole) && are_digits(fraction)).then_some(bytes)
        }
        _ => None,
    }
}

/// Refuses a decimal that was probably meant as text.
fn refuse_text_like(holder: &Attributes, mut value: Avro) -> Result<Avro, AvroError> {
    if text_like_decimal(holder, &mut value).is_some() {
        return Err(AvroError::DecimalAsText);
    }
    Ok(value)
}

/// `value` in a form that [`refuse_text_like`] accepts.
fn pad_text_like(holder: &Attributes, mut value: Avro) -> Avro {
    if let Some(bytes) = text_like_decimal(holder, &mut value) {
        bytes.insert(0, 0);
    }
    value
}

/// The branches of `union` with their indexes, in the order in which they are tried: a number takes the one that keeps the most
/// of its digits.
fn branches(union: &UnionSchema) -> impl Iterator<Item = (u32, &Schema)> {
    let mut indexed: Vec<_> = (0..).zip(union.variants()).collect();
    indexed.sort_by_key(|(_, branch)| match branch {
        Schema::Float => 2,
        Schema::Double => 1,
        _ => 0,
    });
    indexed.into_iter()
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
