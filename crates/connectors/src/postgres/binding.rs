//! The SQL output binding.
//!
//! The statement stands in the metadata `sql`, its values as a JSON array in `params`. Values are sent as text, so the server
//! reads each as the type that it needs there.

use super::{client::PostgresClient, fault::PostgresFault};
use crate::ConnectorContext;
use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::{BufMut, BytesMut};
use jiff::{Timestamp, civil, tz::TimeZone};
use outrigger_bindings::{BindingError, Metadata, Output, Request, Response};
use outrigger_kernel::{BoxFuture, Deadline};
use outrigger_resources::{Issue, Settings, json::Json};
use serde_json::{Value, json};
use std::error::Error;
use tokio_postgres::{
    SimpleQueryMessage,
    types::{self, Format, FromSql, IsNull, Kind, ToSql, Type, to_sql_checked},
};
use uuid::Uuid;

/// The output binding that runs an app's SQL statements.
#[derive(Debug)]
pub struct SqlBinding(PostgresClient);

impl SqlBinding {
    /// Reads the settings without connecting.
    ///
    /// # Errors
    /// If a setting is missing or invalid.
    pub fn open(settings: &Settings<'_>, context: &ConnectorContext) -> Result<Self, Issue> {
        Ok(Self(PostgresClient::open(settings, context)?.with_leasing_ping()))
    }

    /// Executes a statement and returns the number of affected rows.
    async fn exec(&self, sql: &str, values: &[Text], due: Deadline) -> Result<u64, PostgresFault> {
        let mut lease = self.0.lease(due).await?;
        if !values.is_empty() {
            return lease.run(async |object| object.execute_typed(sql, &typed(values)).await).await;
        }
        // Without values there can be several statements.
        let messages = lease.run(async |object| object.simple_query(sql).await).await?;
        Ok(messages.iter().rev().find_map(complete).unwrap_or_default())
    }

    /// The rows of a statement, each a list of its columns.
    async fn query(
        &self,
        sql: &str,
        values: &[Text],
        due: Deadline,
    ) -> Result<Json, PostgresFault> {
        let mut lease = self.0.lease(due).await?;
        let rows = lease.run(async |object| object.query_typed(sql, &typed(values)).await).await?;
        let mut table = Vec::with_capacity(rows.len());
        for row in &rows {
            let cells = (0..row.len()).map(|at| row.try_get(at));
            let cells: Result<Vec<Option<Cell>>, _> = cells.collect();
            let cells = cells.map_err(|error| self.0.explain(&error))?;
            table.push(Cell::array(cells));
        }
        Ok(Json::Array(table))
    }

    async fn execute_request(
        &self,
        request: &Request,
        due: Deadline,
    ) -> Result<Response, BindingError> {
        if request.operation == "close" {
            self.0.close();
            return Ok(Response::default());
        }
        let sql = request.entry("sql").filter(|sql| !sql.trim().is_empty());
        let sql =
            sql.ok_or_else(|| BindingError::Invalid("the metadata needs an entry sql".into()))?;
        let params = request.entry("params").filter(|text| !text.trim().is_empty());
        let params = params.map_or(Ok(Vec::new()), serde_json::from_str::<Vec<Json>>);
        let values = params.map_err(|error| {
            BindingError::Invalid(format!("params of the metadata is not a JSON array: {error}"))
        })?;
        let values: Vec<Text> = values.into_iter().map(Text::of).collect();
        let world = &self.0.context().world;
        let (started, began) = (world.wall(), world.mono());
        let mut metadata = Metadata::new();
        let data = match request.operation.as_str() {
            "exec" => {
                let count = self.exec(sql, &values, due).await.map_err(binding_error)?;
                metadata.insert("rows-affected".to_owned(), count.to_string());
                None
            }
            "query" => {
                let rows = self.query(sql, &values, due).await.map_err(binding_error)?;
                Some(rows.to_string().into())
            }
            other => {
                let why = format!("there is no operation {other:?}: use exec, query or close");
                return Err(BindingError::Invalid(why));
            }
        };
        let at = |millis: u64| {
            let millis = i64::try_from(millis).unwrap_or_default();
            Timestamp::from_millisecond(millis).unwrap_or_default().to_string()
        };
        metadata.extend([
            ("operation".to_owned(), request.operation.clone()),
            ("sql".to_owned(), sql.to_owned()),
            ("start-time".to_owned(), at(started.0)),
            ("end-time".to_owned(), at(world.wall().0)),
            ("duration".to_owned(), format!("{:?}", world.mono().since(began))),
        ]);
        Ok(Response { data, metadata })
    }
}

impl Output for SqlBinding {
    fn operations(&self) -> Vec<&'static str> {
        vec!["exec", "query", "close"]
    }

    fn invoke(
        &self,
        request: Request,
        due: Deadline,
    ) -> BoxFuture<'_, Result<Response, BindingError>> {
        Box::pin(async move { self.execute_request(&request, due).await })
    }
}

fn binding_error(fault: PostgresFault) -> BindingError {
    let message = fault.to_string();
    match fault.code() {
        None if !fault.is_uncertain() => BindingError::Unavailable(message),
        _ => BindingError::Failed(message),
    }
}

fn complete(message: &SimpleQueryMessage) -> Option<u64> {
    match message {
        SimpleQueryMessage::CommandComplete(count) => Some(*count),
        _ => None,
    }
}

/// A value as text, for the server to read.
#[derive(Debug)]
struct Text(Option<String>);

impl Text {
    fn of(value: Json) -> Self {
        Self((!value.is_null()).then(|| value.into_text()))
    }
}

fn typed(values: &[Text]) -> Vec<(&(dyn ToSql + Sync), Type)> {
    values.iter().map(|value| (value as &(dyn ToSql + Sync), Type::UNKNOWN)).collect()
}

impl ToSql for Text {
    fn to_sql(&self, _: &Type, out: &mut BytesMut) -> Result<IsNull, Box<dyn Error + Sync + Send>> {
        let Some(text) = &self.0 else { return Ok(IsNull::Yes) };
        out.put_slice(text.as_bytes());
        Ok(IsNull::No)
    }

    fn accepts(_: &Type) -> bool {
        true
    }

    fn encode_format(&self, _: &Type) -> Format {
        Format::Text
    }

    to_sql_checked!();
}

/// A column of a row as JSON.
struct Cell(Json);

impl Cell {
    fn array(cells: Vec<Option<Self>>) -> Json {
        Json::Array(cells.into_iter().map(|cell| cell.map_or(Json::NULL, |cell| cell.0)).collect())
    }
}

impl<'a> FromSql<'a> for Cell {
    fn from_sql(kind: &Type, raw: &'a [u8]) -> Result<Self, Box<dyn Error + Sync + Send>> {
        if let Kind::Array(_) = kind.kind() {
            return Ok(Self(Self::array(Vec::from_sql(kind, raw)?)));
        }
        Ok(Self(Json::Plain(match *kind {
            Type::BOOL => bool::from_sql(kind, raw)?.into(),
            Type::INT2 => i16::from_sql(kind, raw)?.into(),
            Type::INT4 => i32::from_sql(kind, raw)?.into(),
            Type::INT8 => i64::from_sql(kind, raw)?.into(),
            Type::OID => u32::from_sql(kind, raw)?.into(),
            Type::FLOAT4 => f32::from_sql(kind, raw)?.into(),
            Type::FLOAT8 => f64::from_sql(kind, raw)?.into(),
            Type::NUMERIC => return Ok(Self(numeric(raw).ok_or("a number of an unknown form")?)),
            Type::JSON | Type::JSONB => return Ok(Self(types::Json::from_sql(kind, raw)?.0)),
            Type::BYTEA => STANDARD.encode(raw).into(),
            Type::UUID => Uuid::from_sql(kind, raw)?.to_string().into(),
            Type::TIMESTAMPTZ => Timestamp::from_sql(kind, raw)?.to_string().into(),
            Type::TIMESTAMP => in_utc(civil::DateTime::from_sql(kind, raw)?)?,
            Type::DATE => in_utc(civil::Date::from_sql(kind, raw)?.into())?,
            Type::TIME => civil::Time::from_sql(kind, raw)?.to_string().into(),
            // Text, and types that are sent as text.
            _ => match std::str::from_utf8(raw) {
                Ok(text) if !text.contains('\0') => text.into(),
                _ => {
                    let why = format!(
                        "a column has the type {kind}, which is not read here: cast it with ::text"
                    );
                    return Err(why.into());
                }
            },
        })))
    }

    fn accepts(_: &Type) -> bool {
        true
    }
}

fn in_utc(time: civil::DateTime) -> Result<Value, jiff::Error> {
    Ok(time.to_zoned(TimeZone::UTC)?.timestamp().to_string().into())
}

/// Decodes a `NUMERIC`: groups of four digits, the first of which counts 10000 to the power of `weight`.
fn numeric(raw: &[u8]) -> Option<Json> {
    let part = |at: usize| Some(i16::from_be_bytes(raw.get(2 * at..2 * at + 2)?.try_into().ok()?));
    let (count, weight, sign, scale) = (part(0)?, part(1)?, part(2)?, part(3)?);
    let sign = match sign.cast_unsigned() {
        0 => "",
        0x4000 => "-",
        0xD000 => return Some(json!("Infinity").into()),
        0xF000 => return Some(json!("-Infinity").into()),
        _ => return Some(json!("NaN").into()),
    };
    let (count, weight) = (i32::from(count), i32::from(weight));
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
