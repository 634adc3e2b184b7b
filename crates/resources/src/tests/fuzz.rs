//! Any bytes at all: nothing panics, and time stays in proportion to size.

use crate::{
    Body, Configuration, Settings, Templates, check_together, parse, render, resolve, run_file,
    type_catalog,
};
use proptest::prelude::{Strategy, any, prop, prop_oneof, proptest};

/// Feeds bytes to every reader; none may panic.
fn fuzz_parse(bytes: &[u8]) {
    let file = std::path::Path::new("fuzz.yaml");
    let (mut resources, issues) = parse(file, bytes);
    let together = check_together(&mut resources);
    let env = |name: &str| Some(name.to_owned());
    let mut configuration = Configuration::default();
    let more = configuration.read_file(file, bytes, &env);
    let (run_file, yet_more) = run_file::parse(file, bytes, &|_| true, None);
    let text = String::from_utf8_lossy(bytes);
    for issue in issues.iter().chain(&together).chain(&more).chain(&yet_more).take(20) {
        std::hint::black_box(render(issue, &text));
    }

    for resource in &resources {
        let Body::Component(component) = &resource.body else { continue };
        std::hint::black_box(type_catalog::addresses(component));
        let (mut values, _) = resolve(component, &|_, name, _| Ok(name.to_owned()), &env);
        let templates = Templates {
            app_id: "a",
            namespace: "n",
            pod_name: None,
            uuid: &|_, _| "{uuid}".into(),
        };
        std::hint::black_box(templates.fill(component, &mut values).is_ok());
        let settings = Settings::new(component, &values);
        std::hint::black_box((settings.switch("a").is_ok(), settings.topic_scopes().is_ok()));
    }
    std::hint::black_box((configuration, run_file));
}

/// Text made of meaningful fragments, which gets further into the readers than random bytes.
fn pieces() -> impl Strategy<Value = String> {
    const PIECES: [&str; 40] = [
        "apiVersion: dapr.io/v1alpha1\n",
        "apiVersion: dapr.io/v2alpha1\n",
        "kind: Component\n",
        "kind: Configuration\n",
        "kind: Subscription\n",
        "kind: Resiliency\n",
        "kind: HTTPEndpoint\n",
        "metadata: {name: a}\n",
        "spec:\n",
        "  type: state.redis\n",
        "  metadata:\n",
        "  - name: x\n",
        "    value: 1\n",
        "    secretKeyRef: {name: a}\n",
        "---\n",
        "...\n",
        "- ",
        "  ",
        "\t",
        "\n",
        ": ",
        "{",
        "}",
        "[",
        "]",
        ",",
        "&a ",
        "*a ",
        "<<: ",
        "!x ",
        "| \n",
        "\"",
        "'",
        "# c\n",
        "5s",
        "policies: ",
        "targets: ",
        "routes: ",
        "apps:\n",
        "version: 1\n",
    ];

    let piece = prop_oneof![
        8 => prop::sample::select(PIECES.as_slice()).prop_map(str::to_owned),
        1 => any::<char>().prop_map(String::from),
    ];
    prop::collection::vec(piece, 0..60).prop_map(|pieces| pieces.concat())
}

proptest! {
    #[test]
    fn any_bytes(bytes in prop::collection::vec(any::<u8>(), 0..400)) {
        fuzz_parse(&bytes);
    }

    /// The case files with a few bytes changed, which reach deep into the readers.
    #[test]
    fn damaged_cases(
        case in any::<prop::sample::Index>(),
        damage in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>(), 0..3_u8), 1..8),
    ) {
        let names = ["component-good.yaml", "configuration-good.yaml", "resiliency.yaml", "resiliency-policies.yaml",
            "subscription.yaml", "http-endpoint.yaml", "run-good.yaml", "aliases.yaml"];
        let mut bytes = super::read(names[case.index(names.len())]).into_bytes();
        for (position, byte, how) in damage {
            let at = position.index(bytes.len());
            match how {
                0 => bytes[at] = byte,
                1 => bytes.insert(at, byte),
                _ => drop(bytes.remove(at)),
            }
        }
        fuzz_parse(&bytes);
    }

    #[test]
    fn random_yaml_fragments(text in pieces()) {
        fuzz_parse(text.as_bytes());
    }
}

/// Large inputs that would hurt a careless reader: each must be done in about the time of a plain file of the size.
/// There is no clock here; a quadratic reader makes the test run for minutes.
#[test]
fn large_inputs() {
    let size = crate::load::FILE_BYTES_MAX / 4;
    let keys: String = (0..45_000).map(|i| format!("k{i}: v\n")).collect();
    let head = "apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata: {name: a}\nspec:\n";
    let inputs = [
        "[".repeat(size),
        "{".repeat(size),
        "- ".repeat(size / 2),
        "? ".repeat(size / 2),
        "a: ".repeat(size / 3),
        "\"".repeat(size),
        "&a ".repeat(size / 3),
        "---\n".repeat(size / 4),
        "--- [\n".repeat(size / 6),
        "%".repeat(size),
        "#".repeat(size),
        "a".repeat(size),
        format!("a: |\n{}", "  x\n".repeat(size / 4 - 2)),
        format!("a: &a [{}]", "*a,".repeat(size / 3 - 4)),
        format!("a: &a b\nc: [{}]", "*a,".repeat(size / 3 - 8)),
        format!("{head}{}", keys.lines().map(|line| format!("  {line}\n")).collect::<String>()),
        format!("a: &a {{x: 1}}\n<<: [{}]", "*a,".repeat(size / 3 - 12)),
        keys,
    ];

    for input in inputs {
        assert!(input.len() <= crate::load::FILE_BYTES_MAX);
        fuzz_parse(input.as_bytes());
    }
    fuzz_parse(&vec![b' '; crate::load::FILE_BYTES_MAX + 1]);
}
