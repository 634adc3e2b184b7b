//! HTTP routes of the schema registry, with the paths, responses and error codes of Confluent's.

mod levels;
mod lists;
mod versions;

use super::{
    OrRefusal, codes,
    messages::{
        ConfigBody, DeleteQuery, FormatQuery, LevelQuery, NewSchemaLevel, SchemaBody,
        SchemaDefinition, SchemaId, SchemaLevel, SchemaMode, SchemaRegistryRoot, SchemaSelection,
        SchemaText, SchemaUse, SchemaVerdict, SchemaVersion, SubjectSelection, UseQuery,
        VersionQuery, VersionSelection,
    },
};
use crate::{Checker, Registry};
use outrigger_server::{Host, errors::Fault, http::answer::Json, routes};
use std::future::ready;

routes! {
    /// Says that the schema registry is there.
    GetSchemaRegistry: Read GET ALPHA1 "schema-registry" {
        answer: Json<SchemaRegistryRoot>,
        handler: |_, _| ready(Ok(Json(SchemaRegistryRoot {}))),
    }
    /// Lists the subjects. The subject of a topic is `TOPIC-value`.
    ListSchemaSubjects: Read GET ALPHA1 "schema-registry/subjects" {
        query: SubjectSelection,
        answer: OrRefusal<Vec<String>>,
        handler: lists::subjects,
    }
    /// Finds the version of a subject that has a given schema.
    FindSchema: Read POST ALPHA1 "schema-registry/subjects/{subject}" {
        query: FormatQuery,
        json: SchemaBody<'a>,
        answer: OrRefusal<SchemaVersion>,
        handler: versions::find,
    }
    /// Deletes a subject, and returns the numbers of its versions.
    DeleteSchemaSubject: Admin DELETE ALPHA1 "schema-registry/subjects/{subject}" {
        query: DeleteQuery,
        answer: OrRefusal<Vec<u32>>,
        handler: versions::delete_all,
    }
    /// Lists the numbers of a subject's versions.
    ListSchemaVersions: Read GET ALPHA1 "schema-registry/subjects/{subject}/versions" {
        query: VersionSelection,
        answer: OrRefusal<Vec<u32>>,
        handler: lists::versions,
    }
    /// Registers a schema as the next version of a subject. A schema that the subject has already keeps its version.
    RegisterSchema: App POST ALPHA1 "schema-registry/subjects/{subject}/versions" {
        json: SchemaBody<'a>,
        answer: OrRefusal<SchemaId>,
        handler: versions::register,
    }
    /// Returns a version of a subject. The version is a number or `latest`.
    GetSchemaVersion: Read GET ALPHA1 "schema-registry/subjects/{subject}/versions/{version}" {
        query: VersionQuery,
        answer: OrRefusal<SchemaVersion>,
        handler: versions::get,
    }
    /// Returns only the text of a version's schema.
    GetSchemaText: Read GET ALPHA1 "schema-registry/subjects/{subject}/versions/{version}/schema" {
        query: VersionQuery,
        answer: OrRefusal<SchemaText>,
        handler: versions::text,
    }
    /// Lists the ids of the schemas that refer to a version.
    ListSchemaReferrers: Read GET ALPHA1 "schema-registry/subjects/{subject}/versions/{version}/referencedby" {
        query: VersionQuery,
        answer: OrRefusal<Vec<u32>>,
        handler: versions::referrers,
    }
    /// Deletes a version of a subject, and returns its number.
    DeleteSchemaVersion: Admin DELETE ALPHA1 "schema-registry/subjects/{subject}/versions/{version}" {
        query: DeleteQuery,
        answer: OrRefusal<Option<u32>>,
        handler: versions::delete_one,
    }
    /// Lists the versions of all subjects with their schemas. A response has at most 1,000.
    ListSchemas: Read GET ALPHA1 "schema-registry/schemas" {
        query: SchemaSelection,
        answer: OrRefusal<Vec<SchemaVersion>>,
        handler: lists::schemas,
    }
    /// Lists the languages that schemas may have.
    ListSchemaTypes: Read GET ALPHA1 "schema-registry/schemas/types" {
        answer: Json<&'static [&'static str]>,
        handler: |_, _| ready(Ok(Json(&["JSON", "PROTOBUF", "AVRO"][..]))),
    }
    /// Returns the schema with an id.
    GetSchema: Read GET ALPHA1 "schema-registry/schemas/ids/{id}" {
        query: FormatQuery,
        answer: OrRefusal<SchemaDefinition>,
        handler: versions::by_id,
    }
    /// Returns the text of a schema, or where it is used. The part is `schema`, `subjects` or `versions`.
    GetSchemaUse: Read GET ALPHA1 "schema-registry/schemas/ids/{id}/{part}" {
        query: UseQuery,
        answer: OrRefusal<SchemaUse>,
        handler: versions::part_by_id,
    }
    /// Returns the compatibility level of a subject, or without a subject the global one.
    GetSchemaCompatibility: Read GET ALPHA1 "schema-registry/config/{subject?}" {
        query: LevelQuery,
        answer: OrRefusal<SchemaLevel>,
        handler: levels::get,
    }
    /// Sets the compatibility level of a subject, or without a subject the global one.
    SetSchemaCompatibility: Admin PUT ALPHA1 "schema-registry/config/{subject?}" {
        json: ConfigBody<'a>,
        answer: OrRefusal<NewSchemaLevel>,
        handler: levels::set,
    }
    /// Removes the compatibility level of a subject, or without a subject the global one. The response has the level
    /// that applied until then.
    DeleteSchemaCompatibility: Admin DELETE ALPHA1 "schema-registry/config/{subject?}" {
        answer: OrRefusal<SchemaLevel>,
        handler: levels::delete,
    }
    /// Lists the contexts. There is only the default one.
    ListSchemaContexts: Read GET ALPHA1 "schema-registry/contexts" {
        answer: Json<&'static [&'static str]>,
        handler: |_, _| ready(Ok(Json(&["."][..]))),
    }
    /// Returns the mode of the registry, which is the same for all subjects.
    GetSchemaMode: Read GET ALPHA1 "schema-registry/mode/{subject?}" {
        answer: Json<SchemaMode>,
        handler: |_, _| ready(Ok(Json(SchemaMode { mode: "READWRITE" }))),
    }
    /// Checks that a schema is compatible with a subject, without registering it. It is compared with the given version,
    /// or else with those that the subject's compatibility level demands.
    TestSchema: Read POST ALPHA1 "schema-registry/compatibility/subjects/{subject}/versions/{version?}" {
        json: SchemaBody<'a>,
        answer: OrRefusal<SchemaVerdict>,
        handler: levels::test,
    }
}

fn find_registry(host: &Host) -> Result<&Registry, Fault> {
    let schemas = Checker::of(host).map(|checker| checker.registry());
    schemas.ok_or_else(|| Fault::new(&codes::SCHEMA_STORE, "there is no store for schemas"))
}
