//! [`Sample`]: the value of a gauge that a block works out at each scrape, so that its series disappears with its subject.

use super::Declared;

/// One value of a gauge.
#[derive(Clone, Debug)]
pub struct Sample {
    /// The gauge. Its labels are all that the series has, so they include `app_id` where that applies.
    pub gauge: &'static Declared,
    /// The values of those labels.
    pub labels: Vec<String>,
    /// The value.
    pub value: f64,
}

/// Appends `samples` in the Prometheus text format.
pub(crate) fn write_samples(text: &mut String, mut samples: Vec<Sample>) {
    samples.sort_by(|a, b| (a.gauge.name, &a.labels).cmp(&(b.gauge.name, &b.labels)));
    // Prometheus refuses a series that appears twice.
    samples.dedup_by(|a, b| (a.gauge.name, &a.labels) == (b.gauge.name, &b.labels));

    let mut last = "";
    for Sample { gauge: Declared { name, help, labels: names, .. }, labels, value } in samples {
        if std::mem::replace(&mut last, name) != *name {
            text.push_str(&format!("# HELP {name} {help}.\n# TYPE {name} gauge\n"));
        }
        let escaped =
            |text: &str| text.replace('\\', r"\\").replace('"', r#"\""#).replace('\n', r"\n");
        let pairs =
            names.iter().zip(&labels).map(|(name, text)| format!("{name}=\"{}\"", escaped(text)));
        text.push_str(&format!("{name}{{{}}} {value}\n", pairs.collect::<Vec<_>>().join(",")));
    }
}

#[cfg(test)]
#[test]
fn labels_are_escaped_and_each_series_appears_once() {
    static GAUGE: Declared =
        Declared { name: "lag", kind: "gauge", labels: &["topic"], help: "Events" };
    let sample = |topic: &str| Sample { gauge: &GAUGE, labels: vec![topic.to_owned()], value: 2.0 };
    let mut text = String::new();
    write_samples(&mut text, vec![sample("b"), sample("a\"\\\n"), sample("b")]);
    let expected = [
        "# HELP lag Events.",
        "# TYPE lag gauge",
        r#"lag{topic="a\"\\\n"} 2"#,
        r#"lag{topic="b"} 2"#,
    ];
    assert_eq!(text.lines().collect::<Vec<_>>(), expected);
}
