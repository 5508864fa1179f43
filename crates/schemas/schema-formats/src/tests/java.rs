//! Compares with Java's Avro on the schemas that `tests/clients/avro/Pairs.java` generates.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;

use crate::avro::Schema;
use crate::tests::Alone as _;

const PAIRS: usize = 10_000;

#[test]
#[ignore = "ci: avro"]
fn java_gives_the_same_texts_and_verdicts() {
    let seed = std::env::var("PROPTEST_RNG_SEED").unwrap_or_else(|_| "1".to_owned());
    let mut java = Command::new("java")
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../.."))
        .args(["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData", "-Xlog:disable"])
        .arg("-Xss512k")
        .args(["-cp", ".tools/avro/*", "tests/clients/avro/Pairs.java", &seed, &PAIRS.to_string()])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut seen = BTreeMap::new();
    let mut differences = Vec::new();
    for line in BufReader::new(java.stdout.take().unwrap()).lines() {
        let line = line.unwrap();
        differences.extend(compare(&line, &mut |what| *seen.entry(what).or_insert(0) += 1).err());
    }
    assert!(java.wait().unwrap().success());
    println!("{seen:?}");
    differences.sort_by_key(String::len);
    differences.iter().take(10).for_each(|difference| println!("{difference}\n"));
    assert_eq!(differences.len(), 0);
    assert_eq!(seen["compatible"] + seen["incompatible"], PAIRS);
    assert!(seen["compatible"].min(seen["incompatible"]) > PAIRS / 4);
    // Also six kinds of reasons, invalid schemas, values, and pairs that only Pulsar accepts.
    assert_eq!(seen.values().filter(|count| **count >= 50).count(), 11);
}

fn compare(line: &str, count: &mut dyn FnMut(&'static str)) -> Result<(), String> {
    let columns: Vec<&str> = line.split('\t').collect();
    let [reader_text, writer_text, read, written, reads, resolves, value] = columns[..] else {
        return Err(format!("unexpected output: {line}"));
    };
    let (Some(reader), Some(writer)) = (parse(reader_text, read)?, parse(writer_text, written)?)
    else {
        count("invalid");
        return Ok(());
    };
    let reasons = reader.reads(&writer);
    for (rules, ours, java) in
        [("reads", &reasons, reads), ("resolves", &reader.resolves(&writer), resolves)]
    {
        if java.parse() == Ok(!ours.is_empty()) {
            return Err(format!("{read}\n{rules}\n{written}\nJava: {java}, we: {ours:?}"));
        }
    }
    count(if reasons.is_empty() { "compatible" } else { "incompatible" });
    reasons.iter().for_each(|reason| count(reason.kind));
    if (reads, resolves) == ("false", "true") {
        count("only Pulsar accepts");
    }
    if let Ok(payload) = BASE64.decode(value) {
        count("values");
        let again = writer.shown(&payload).and_then(|json| writer.encoded(&json.parse().unwrap()));
        again
            .and_then(|it| writer.validated(&it))
            .map_err(|it| format!("{written}\n{value}: {it}"))?;
    }
    Ok(())
}

fn parse(text: &str, java: &str) -> Result<Option<Schema>, String> {
    let schema = Schema::parse(text, &[]);
    let ours = schema.as_ref().map(Schema::canonical);
    if ours.as_deref().unwrap_or("-") != java {
        return Err(format!(
            "{text}\nJava: {java}\nwe:   {}",
            ours.unwrap_or_else(|it| it.to_string())
        ));
    }
    Ok(schema.ok())
}
