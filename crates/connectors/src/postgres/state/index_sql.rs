//! [`IndexSql`]: the names and statements of the indexes for one key prefix.
//!
//! Each is a partial index on a function of the value and on the key. The function returns the term that the embedded store has for
//! the same value. Both columns compare as bytes, whatever the collation of the database, and the term is short enough for any row.

use crate::postgres::{
    statement::Sql,
    tables::{Tables, Version},
};
use outrigger_resilience::sticky_key;
use outrigger_state::Index;
use tokio_postgres::types::Type;

/// Existing indexes depend on its results, so a change of the function needs a new name.
const FUNCTION: &str = "outrigger_index_term_v1";

pub(super) struct IndexSql<'a> {
    tables: &'a Tables,
    prefix: &'a str,
    /// The schema of the table with its dot; empty if the table is named without one.
    schema: &'a str,
    /// What the names of these indexes begin with.
    pub(super) stem: String,
}

impl<'a> IndexSql<'a> {
    pub(super) fn new(tables: &'a Tables, prefix: &'a str) -> Self {
        let Tables { state, settings, .. } = tables;
        let schema = &state[..state.rfind('.').map_or(0, |dot| dot + 1)];
        // Components with different metadata tables do not see each other's claims, so they must not share an index.
        let hash = sticky_key(format!("{state} {settings} {prefix}").as_bytes());
        Self { tables, prefix, schema, stem: format!("outrigger_{hash:016x}_") }
    }

    pub(super) fn name(&self, index: &Index) -> String {
        format!("{}{:016x}", self.stem, sticky_key(index.name().as_bytes()))
    }

    /// The name of `index` with its schema.
    pub(super) fn qualified_name(&self, index: &Index) -> String {
        format!("{}{}", self.schema, self.name(index))
    }

    pub(super) fn drop_index(&self, name: &str) -> String {
        format!("DROP INDEX CONCURRENTLY IF EXISTS {}{name}", self.schema)
    }

    pub(super) fn create_index(&self, index: &Index) -> String {
        format!(
            r#"CREATE INDEX CONCURRENTLY IF NOT EXISTS {} ON {} (({}), key COLLATE "C") WHERE {}"#,
            self.name(index),
            self.tables.state,
            self.term(index),
            self.has_prefix()
        )
    }

    /// Selects `columns` and the term. `$1` and `$2` are the term and the key after which it begins, `$3` is the term before which
    /// it ends, and `$4` the limit. The server uses the index only if term and condition are spelt as in its definition.
    pub(super) fn scan(
        &self,
        index: &Index,
        is_backward: bool,
        columns: &str,
        live: &str,
    ) -> String {
        let state = &self.tables.state;
        let term = self.term(index);
        let has_prefix = self.has_prefix();
        let order = if is_backward { "DESC" } else { "ASC" };
        format!(
            r#"SELECT {columns}, {term} FROM {state} WHERE {has_prefix} AND {live}
               AND ({term}, key COLLATE "C") > ($1, $2) AND {term} < $3
               ORDER BY {term} {order}, key COLLATE "C" {order} LIMIT $4"#
        )
    }

    /// The names of the indexes of the table `$1` that begin with `$2`, and whether each is valid.
    pub(super) fn existing() -> Sql {
        let text = "SELECT relname::text, indisvalid FROM pg_index JOIN pg_class ON pg_class.oid = indexrelid
                    WHERE indrelid = to_regclass($1) AND starts_with(relname::text, $2)";
        Sql::new(text, [Type::TEXT, Type::TEXT])
    }

    fn term(&self, index: &Index) -> String {
        let value = match self.tables.version {
            Version::One => {
                "CASE WHEN NOT isbinary THEN value END, CASE WHEN isbinary THEN decode(value #>> '{}', 'base64') END"
            }
            Version::Two => "NULL::jsonb, value",
        };
        let fields: Vec<_> = index.fields().map(literal).collect();
        format!("{}{FUNCTION}(key, {value}, ARRAY[{}])", self.schema, fields.join(", "))
    }

    /// Whether a row is a value with the prefix. The keys of counters, actors and marks have a separator after it.
    fn has_prefix(&self) -> String {
        let after_prefix = self.prefix.chars().count() + 1;
        format!(
            "starts_with(key, {}) AND strpos(substr(key, {after_prefix}), '||') = 0",
            literal(self.prefix)
        )
    }

    /// Creates the function unless it exists. A value arrives either as a `document`, or as `raw` bytes that may be JSON.
    ///
    /// It must never fail, or the write would. So what only the runtime can read, such as `\u0000` or a huge exponent, is unordered.
    pub(super) fn create_function(&self) -> String {
        let schema = self.schema;
        let key_bytes_max = Index::KEY_BYTES_MAX;
        let term_bytes_max = Index::TERM_BYTES_MAX;
        format!(
            "DO $do$ BEGIN IF to_regprocedure('{schema}{FUNCTION}(text, jsonb, bytea, text[])') IS NULL THEN
               CREATE FUNCTION {schema}{FUNCTION}(key text, document jsonb, raw bytea, fields text[]) RETURNS bytea
               LANGUAGE plpgsql IMMUTABLE AS $body$
               DECLARE term bytea := ''; field text; part jsonb; kind text; written text; digits text; exponent int;
               BEGIN
                 IF octet_length(key) > {key_bytes_max} THEN RETURN decode('ff', 'hex'); END IF;
                 -- Only an object or a list has fields. It may follow white space and a byte order mark.
                 IF substr(btrim(raw, decode('20090a0defbbbf', 'hex')), 1, 1) IN ('{{', '[') THEN
                   BEGIN
                     document := convert_from(raw, 'UTF8')::jsonb;
                   EXCEPTION WHEN data_exception OR program_limit_exceeded OR feature_not_supported THEN
                     RETURN decode('ff', 'hex');
                   END;
                 END IF;
                 FOREACH field IN ARRAY fields LOOP
                   part := document #> string_to_array(field, '.');
                   kind := jsonb_typeof(part);
                   IF kind = 'string' THEN
                     term := term || decode('07', 'hex') || convert_to(left(part #>> '{{}}', {term_bytes_max}), 'UTF8') || decode('0001', 'hex');
                   ELSIF kind = 'number' THEN
                     written := ltrim(part::text, '-');
                     digits := ltrim(replace(written, '.', ''), '0');
                     exponent := length(digits) - length(split_part(written, '.', 2));
                     digits := rtrim(digits, '0');
                     IF exponent >= 32767 THEN
                       RETURN decode('ff', 'hex');
                     ELSIF digits = '' THEN
                       term := term || decode('05', 'hex');
                     ELSIF starts_with(part::text, '-') THEN
                       term := term || decode('04', 'hex') || substr(int4send(32767 - exponent), 3)
                         || convert_to(translate(digits, '0123456789', '9876543210'), 'UTF8') || decode('ff', 'hex');
                     ELSE
                       term := term || decode('06', 'hex') || substr(int4send(32768 + exponent), 3)
                         || convert_to(digits, 'UTF8') || decode('00', 'hex');
                     END IF;
                   ELSIF kind = 'boolean' THEN
                     term := term || decode(CASE WHEN part = 'true' THEN '03' ELSE '02' END, 'hex');
                   ELSIF kind IN ('array', 'object') THEN
                     term := term || decode(CASE WHEN kind = 'array' THEN '08' ELSE '09' END, 'hex');
                     EXIT;
                   ELSE
                     term := term || decode('01', 'hex');
                   END IF;
                 END LOOP;
                 RETURN substr(term, 1, {term_bytes_max});
               END $body$;
             END IF; EXCEPTION WHEN duplicate_function OR unique_violation THEN NULL; END $do$"
        )
    }
}

/// `text` as a string in a statement, whatever `standard_conforming_strings` says.
fn literal(text: &str) -> String {
    format!("E'{}'", text.replace('\\', "\\\\").replace('\'', "''"))
}
