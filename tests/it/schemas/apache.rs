//! The registry's verdicts on generated pairs of Avro schemas are those of Apache's Java library.
//!
//! `OUTRIGGER_TEST_PAIRS` sets the number of pairs.

use super::pairs::pair;
use anyhow::{Result, ensure};
use outrigger_keyspace::{Space, memory::Memory};
use outrigger_schemas::{Kind, NewSchema, Reference, Registry, SchemaError};
use outrigger_sim::SimWorld;
use outrigger_tests::{Folder, tools};
use serde_json::json;
use std::{collections::BTreeMap, env, process::Command, sync::Arc};

const PAIRS: u64 = 1_000;
/// The first of two reasons for which verdicts may differ. Apache's checker ignores logical types, so with another scale or unit it
/// lets every amount or time be read as a different one.
const LOGICAL_TYPE: &str = "refused only here, for a logical type";
/// The second: Apache's parser fails on a default that contains a value of a record whose definition has not ended, which
/// the specification allows.
const OPEN_DEFAULT: &str = "invalid Schema fields not set yet";

/// Registers the writer's schema and then the reader's, each with its references, under the default level.
async fn verdict(pair: &[Vec<String>; 2]) -> Result<(&'static str, String)> {
    let world = SimWorld::new(1);
    let registry = Registry::new(Space::new(Memory::new(Arc::clone(&world) as _), world));
    for (side, texts) in pair.iter().enumerate() {
        let mut references = Vec::new();
        for (index, text) in texts.iter().enumerate() {
            let is_own = index + 1 == texts.len();
            let subject = if is_own { "own".to_owned() } else { format!("part-{side}-{index}") };
            let text = text.clone();
            let kind = Kind::Avro;
            let new = NewSchema { kind, text, references: references.clone(), upcast: None };
            match registry.register(&subject, &new).await {
                Err(SchemaError::Invalid(why)) => return Ok(("invalid", why)),
                Err(SchemaError::Incompatible { why, .. }) => {
                    return Ok(("incompatible", why.concat()));
                }
                other => other?,
            };
            references.push(Reference { name: subject.clone(), subject, version: 1 });
        }
    }
    Ok(("compatible", String::new()))
}

#[tokio::test]
async fn avro_verdicts_are_apaches() -> Result<()> {
    let count = env::var("OUTRIGGER_TEST_PAIRS").map_or(Ok(PAIRS), |count| count.parse())?;
    let pairs: Vec<_> = (0..count).map(pair).collect();
    let folder = Folder::new("avro-pairs")?;
    let lines: String = pairs.iter().map(|pair| json!(pair).to_string() + "\n").collect();
    let java = Command::new("java")
        .args(["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp"])
        .arg(tools::avro()?.join("*"))
        .arg(tools::root().join("tests/apps/java/AvroVerdicts.java"))
        .arg(folder.write("pairs.jsonl", &lines)?)
        .output()?;
    ensure!(java.status.success(), "{}", String::from_utf8_lossy(&java.stderr));
    let apaches = String::from_utf8(java.stdout)?;
    ensure!(apaches.lines().count() == pairs.len());

    let mut tally = BTreeMap::<&str, u64>::new();
    let mut differences = Vec::new();
    for (seed, (pair, apache)) in pairs.iter().zip(apaches.lines()).enumerate() {
        let (mut ours, why) = verdict(pair).await?;
        if apache == OPEN_DEFAULT {
            ours = OPEN_DEFAULT;
        } else if !apache.starts_with(ours) {
            let plain = |texts: &Vec<String>| {
                texts.iter().map(|text| text.replace("logicalType", "x")).collect()
            };
            if apache != "compatible" || verdict(&pair.each_ref().map(plain)).await?.0 != apache {
                differences.push(format!(
                    "seed {seed}: {apache}, here {ours} {why}\n{}\n{}",
                    pair[0].join(" "),
                    pair[1].join(" ")
                ));
                continue;
            }
            ours = LOGICAL_TYPE;
        }
        *tally.entry(ours).or_default() += 1;
    }
    eprintln!("{count} pairs: {tally:?}");
    let first = differences.iter().take(5).cloned().collect::<Vec<_>>().join("\n\n");
    ensure!(differences.is_empty(), "{} verdicts differ:\n{first}", differences.len());
    ensure!(["compatible", "incompatible"].iter().all(|verdict| tally[verdict] > count / 5));
    Ok(())
}
