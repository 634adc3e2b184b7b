//! Measures one evaluation of a flag, in nanoseconds: `cargo run --release -p outrigger-configuration --example
//! flag_nanoseconds`. Prints the median of 2,000 batches; the target is built each time, as for a request.
#![expect(clippy::print_stdout, reason = "a benchmark reports on its standard output")]
#![expect(clippy::disallowed_methods, reason = "this measures what the clock says")]

use outrigger_configuration::flags::{Document, Flag, Target};
use outrigger_kernel::Wall;
use serde_json::json;
use std::{error::Error, hint::black_box, time::Instant};

const CASES: [(&str, &str); 7] = [
    ("a switch", r#"{"default":"on"}"#),
    ("a share of keys", r#"{"default":{"on":25,"off":75}}"#),
    (
        "a staged roll-out",
        r#"{"rollout":{"variant":"on","started":1,"steps":[{"percent":5,"seconds":60},{"percent":50}]}}"#,
    ),
    ("one rule", r#"{"rules":[{"if":"context.country == 'NL'","serve":"on"}]}"#),
    (
        "three rules",
        r#"{"rules":[{"if":"context.country == 'BE'","serve":"on"},{"if":"context.plan in ['pro']","serve":"on"},
            {"if":"context.country == 'NL'","serve":{"on":25,"off":75}}]}"#,
    ),
    (
        "three that calculate",
        r#"{"rules":[{"if":"size(context.country) == 3","serve":"on"},{"if":"context.plan + 's' == 'pros'","serve":"on"},
            {"if":"context.country == context.home","serve":{"on":25,"off":75}}]}"#,
    ),
    (
        "one of the rest",
        r#"{"rules":[{"if":"[context.country, context.home].filter(c, c != 'NL') == []","serve":"on"}]}"#,
    ),
];

fn main() -> Result<(), Box<dyn Error>> {
    let context =
        json!({ "targetingKey": "user-4711-0815", "country": "NL", "home": "NL", "plan": "free" });
    for (name, document) in CASES {
        let flag = Flag::compile("checkout", 1, Document::parse(document)?)?;
        let evaluate = || -> Result<(), Box<dyn Error>> {
            let target = Target::new(black_box(&context))?;
            black_box(flag.resolve(&target, Wall(1_000_000_000))?);
            Ok(())
        };
        let mut batches = Vec::new();
        for _ in 0..2_000 {
            let started = Instant::now();
            for _ in 0..50 {
                evaluate()?;
            }
            batches.push(started.elapsed().as_nanos() / 50);
        }
        batches.sort_unstable();
        println!("{name:22} {:>6} ns", batches[batches.len() / 2]);
    }
    Ok(())
}
