//! The columns of the SQL binding's rows as JSON.
//!
//! The driver receives every column in its binary form. Types that have a JSON form are decoded here; the others go
//! back to the server, which returns their text.

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::{BufMut, BytesMut};
use jiff::{Timestamp, civil, tz::TimeZone};
use outrigger_resources::json::Json;
use serde_json::{Value, json};
use std::{error::Error, net::IpAddr};
use tokio_postgres::{
    Client, Row,
    types::{self, FromSql, IsNull, Kind, ToSql, Type, to_sql_checked},
};
use uuid::Uuid;

/// Most values that one statement turns into text; the server allows 1,664 columns.
const TEXTS_MAX: usize = 1_000;

type Failure = Box<dyn Error + Sync + Send>;
/// Gives the JSON of a value that is not decoded here.
type Other<'a, 'b> = &'b mut dyn FnMut(&Type, &'a [u8]) -> Json;

/// `rows` as a list of lists.
pub(super) async fn table(client: &Client, rows: &[Row]) -> Result<Json, tokio_postgres::Error> {
    let mut others = Vec::new();
    let table = decode_rows(rows, &mut |kind, raw| {
        others.push((Binary(raw), kind.clone()));
        Json::NULL
    })?;
    if others.is_empty() {
        return Ok(table);
    }

    let mut texts: Vec<String> = Vec::with_capacity(others.len());
    for chunk in others.chunks(TEXTS_MAX) {
        let columns: Vec<String> =
            (1..=chunk.len()).map(|at| format!("format('%s', ${at})")).collect();
        let values: Vec<_> =
            chunk.iter().map(|(raw, kind)| (raw as &(dyn ToSql + Sync), kind.clone())).collect();
        let row =
            client.query_typed_one(&format!("SELECT {}", columns.join(", ")), &values).await?;
        for at in 0..row.len() {
            texts.push(row.try_get(at)?);
        }
    }
    let mut texts = texts.into_iter();
    decode_rows(rows, &mut |_, _| Json::Plain(texts.next().into()))
}

fn decode_rows<'a>(rows: &'a [Row], other: Other<'a, '_>) -> Result<Json, tokio_postgres::Error> {
    let mut table = Vec::with_capacity(rows.len());
    for row in rows {
        let mut cells = Vec::with_capacity(row.len());
        for (at, column) in row.columns().iter().enumerate() {
            let raw: Option<Binary<'a>> = row.try_get(at)?;
            cells.push(decode(column.type_(), raw.map(|raw| raw.0), other));
        }
        table.push(Json::Array(cells));
    }
    Ok(Json::Array(table))
}

fn decode<'a>(kind: &Type, raw: Option<&'a [u8]>, other: Other<'a, '_>) -> Json {
    let Some(raw) = raw else { return Json::NULL };
    let decoded = match kind.kind() {
        Kind::Domain(base) => return decode(base, Some(raw), other),
        Kind::Array(element) => array(element, raw, other),
        // The driver knows the array of records only as a pseudo-type.
        _ if *kind == Type::RECORD_ARRAY => array(&Type::RECORD, raw, other),
        _ if *kind == Type::RECORD => record(raw, other),
        // A time of `infinity` fails here, and has a text.
        _ => scalar(kind, raw).ok(),
    };
    decoded.unwrap_or_else(|| other(kind, raw))
}

/// The elements of an array. As in Dapr, several dimensions become one.
fn array<'a>(element: &Type, mut raw: &'a [u8], other: Other<'a, '_>) -> Option<Json> {
    let dimensions = usize::try_from(number(&mut raw)?).ok()?;
    // Flags, the elements' type, and the length and lower bound of each dimension.
    raw = raw.get(dimensions.checked_add(1)?.checked_mul(8)?..)?;
    let mut elements = Vec::new();
    while !raw.is_empty() {
        elements.push(decode(element, field(&mut raw)?, other));
    }
    Some(Json::Array(elements))
}

/// The fields of an anonymous row, each of which follows its type.
fn record<'a>(mut raw: &'a [u8], other: Other<'a, '_>) -> Option<Json> {
    let mut fields = Vec::new();
    for _ in 0..number(&mut raw)? {
        let oid = number(&mut raw)?.cast_unsigned();
        let unknown = || Type::new(String::new(), oid, Kind::Simple, String::new());
        fields.push(decode(&Type::from_oid(oid).unwrap_or_else(unknown), field(&mut raw)?, other));
    }
    Some(Json::Array(fields))
}

fn number(raw: &mut &[u8]) -> Option<i32> {
    let (number, rest) = raw.split_first_chunk()?;
    *raw = rest;
    Some(i32::from_be_bytes(*number))
}

/// A value after its length, which is negative for NULL.
fn field<'a>(raw: &mut &'a [u8]) -> Option<Option<&'a [u8]>> {
    let Ok(length) = usize::try_from(number(raw)?) else { return Some(None) };
    let (value, rest) = raw.split_at_checked(length)?;
    *raw = rest;
    Some(Some(value))
}

fn scalar(kind: &Type, raw: &[u8]) -> Result<Json, Failure> {
    const MALFORMED: &str = "a value of an unknown form";
    Ok(Json::Plain(match *kind {
        Type::BOOL => bool::from_sql(kind, raw)?.into(),
        Type::INT2 => i16::from_sql(kind, raw)?.into(),
        Type::INT4 => i32::from_sql(kind, raw)?.into(),
        Type::INT8 => i64::from_sql(kind, raw)?.into(),
        Type::OID | Type::XID | Type::CID => u32::from_sql(kind, raw)?.into(),
        // With the digits of a float, not those of the nearest double.
        Type::FLOAT4 => finite(f32::from_sql(kind, raw)?.to_string().parse()?)?,
        Type::FLOAT8 => finite(f64::from_sql(kind, raw)?.into())?,
        Type::NUMERIC => return Ok(numeric(raw).ok_or(MALFORMED)?),
        Type::JSON | Type::JSONB => return Ok(types::Json::from_sql(kind, raw)?.0),
        Type::BYTEA => STANDARD.encode(raw).into(),
        Type::UUID => Uuid::from_sql(kind, raw)?.to_string().into(),
        Type::TIMESTAMPTZ => Timestamp::from_sql(kind, raw)?.to_string().into(),
        Type::TIMESTAMP => in_utc(civil::DateTime::from_sql(kind, raw)?)?,
        Type::DATE => in_utc(civil::Date::from_sql(kind, raw)?.into())?,
        Type::TIME => civil::Time::from_sql(kind, raw)?.to_string().into(),
        Type::VOID => "".into(),
        Type::INTERVAL => interval(raw).ok_or(MALFORMED)?,
        Type::INET | Type::CIDR => {
            format!("{}/{}", IpAddr::from_sql(kind, raw)?, raw.get(1).ok_or(MALFORMED)?).into()
        }
        _ if <&str as FromSql>::accepts(kind) => <&str>::from_sql(kind, raw)?.into(),
        _ if matches!(kind.kind(), Kind::Enum(_)) => std::str::from_utf8(raw)?.into(),
        _ => return Err("the type has no JSON form".into()),
    }))
}

/// Fails for infinity and NaN, which JSON has as null, so that they come back as text.
fn finite(number: Value) -> Result<Value, Failure> {
    if number.is_null() { Err("the number is not finite".into()) } else { Ok(number) }
}

/// An interval, with the fields that Dapr's driver has for it.
fn interval(raw: &[u8]) -> Option<Value> {
    let (microseconds, mut rest) = raw.split_first_chunk()?;
    let days = number(&mut rest)?;
    let months = number(&mut rest)?;
    let microseconds = i64::from_be_bytes(*microseconds);
    Some(json!({ "Microseconds": microseconds, "Days": days, "Months": months, "Valid": true }))
}

/// A value of any type in its binary form.
#[derive(Debug)]
struct Binary<'a>(&'a [u8]);

impl<'a> FromSql<'a> for Binary<'a> {
    fn from_sql(_: &Type, raw: &'a [u8]) -> Result<Self, Failure> {
        Ok(Self(raw))
    }

    fn accepts(_: &Type) -> bool {
        true
    }
}

impl ToSql for Binary<'_> {
    fn to_sql(&self, _: &Type, out: &mut BytesMut) -> Result<IsNull, Failure> {
        out.put_slice(self.0);
        Ok(IsNull::No)
    }

    fn accepts(_: &Type) -> bool {
        true
    }

    to_sql_checked!();
}

fn in_utc(time: civil::DateTime) -> Result<Value, jiff::Error> {
    Ok(time.to_zoned_datetime(TimeZone::UTC)?.timestamp().to_string().into())
}

/// Decodes a `NUMERIC`: groups of four digits, the first of which counts 10000 to the power of `weight`.
fn numeric(raw: &[u8]) -> Option<Json> {
    let part = |at: usize| Some(i16::from_be_bytes(raw.get(2 * at..2 * at + 2)?.try_into().ok()?));
    let count = part(0)?;
    let weight = part(1)?;
    let sign = part(2)?;
    let scale = part(3)?;
    let sign = match sign.cast_unsigned() {
        0 => "",
        0x4000 => "-",
        0xD000 => return Some(json!("Infinity").into()),
        0xF000 => return Some(json!("-Infinity").into()),
        _ => return Some(json!("NaN").into()),
    };

    let count = i32::from(count);
    let weight = i32::from(weight);
    let group = |power: i32| match usize::try_from(weight - power) {
        Ok(at) if weight - power < count => part(4 + at),
        _ => Some(0),
    };
    let mut text = format!("{sign}{}", group(weight.max(0))?);
    for power in (0..weight.max(0)).rev() {
        text.push_str(&format!("{:04}", group(power)?));
    }

    if let Ok(scale @ 1..) = usize::try_from(scale) {
        let mut fraction = String::new();
        for power in 1..=i32::try_from(scale.div_ceil(4)).ok()? {
            fraction.push_str(&format!("{:04}", group(-power)?));
        }
        text = format!("{text}.{}", &fraction[..scale]);
    }
    serde_json::from_str(&text).ok()
}

#[cfg(test)]
mod tests {
    use super::numeric;

    #[test]
    fn numerics_are_decoded() {
        let raw =
            |parts: &[i16]| parts.iter().flat_map(|part| part.to_be_bytes()).collect::<Vec<_>>();
        for (parts, text) in [
            (&[0, 0, 0, 0][..], "0"),
            (&[2, 1, 0, 0, 1, 2], "10002"),
            (&[1, 1, 0, 0, 3], "30000"),
            (&[2, 0, 0x4000, 2, 12, 3400], "-12.34"),
            (&[1, -1, 0, 3, 50], "0.005"),
            (&[1, -2, 0, 6, 100], "0.000001"),
            (&[7, 6, 0, 0, 1, 2345, 6789, 123, 4567, 8901, 2345], "1234567890123456789012345"),
            (&[6, 4, 0, 2, 123, 4567, 8901, 2345, 6789, 1000], "1234567890123456789.10"),
        ] {
            assert_eq!(numeric(&raw(parts)).unwrap().to_string(), text);
        }

        for (sign, text) in [(0xC000_u16, "NaN"), (0xD000, "Infinity"), (0xF000, "-Infinity")] {
            assert_eq!(numeric(&raw(&[0, 0, sign.cast_signed(), 0])).unwrap().into_text(), text);
        }
        assert_eq!(numeric(&[0]), None);
    }
}
