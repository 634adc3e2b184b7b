//! Conditions over events.

mod conformance;
mod values;

use crate::{
    Condition, ConditionError, DEPTH_MAX, ENV, Subject, TEXT_BYTES_MAX, allowance::Unresolved,
    budget::Evaluated, meter::Metered, plain::Plain,
};
use proptest::{prelude::*, sample::select};
use serde_json::{Value, json};

fn event() -> Value {
    json!({
        "id": "1",
        "type": "order.created",
        "source": "shop",
        "data": {"amount": 150, "rate": 1.5, "tags": ["a", "b"], "big": 18_446_744_073_709_551_615_u64, "customer": {"vip": true}, "none": null},
    })
}

fn compile(rule: &str) -> Result<Condition, ConditionError> {
    Condition::compile(rule, "event")
}

fn holds(rule: &str) -> bool {
    compile(rule).unwrap().holds(&Subject::new(&event()))
}

#[test]
fn conditions() {
    for (rule, expected) in [
        ("event.type == 'order.created'", true),
        ("event.type == \"order.deleted\"", false),
        ("event.data.amount > 100", true),
        ("event.data.amount > 100.5", true),
        ("event.data.amount >= 150 && event.data.customer.vip", true),
        ("event.data.rate < 2", true),
        ("event.data['amount'] == 150", true),
        ("'a' in event.data.tags", true),
        ("event.data.tags.exists(t, t == 'b')", true),
        ("size(event.data.tags) == 3", false),
        ("event.type.startsWith('order.')", true),
        ("event.type.endsWith('.created')", true),
        ("event.type.contains('der')", true),
        ("event.type.matches('^order\\\\.[a-z]+$')", true),
        ("has(event.data.amount) && !has(event.data.nothing)", true),
        ("event.data.none == null", true),
        ("event.data.big == 18446744073709551615u", true),
        ("true", true),
        ("false", false),
        // A condition that cannot be evaluated is false.
        ("event.missing == 'x'", false),
        ("event.data.amount == 'x'", false),
        ("event.data.amount", false),
        ("event.data.amount / 0 == 1", false),
        ("event.type + 1 == 2", false),
        ("event.type.matches(event.source)", false),
        ("event.type.matches('order' + '.*')", true),
        ("matches(event.type, 'created$')", true),
        ("event.data.tags.exists(t, t.matches('^b'))", true),
        ("event.data.tags.map(t, t + 'x') == ['ax', 'bx']", true),
        ("event.data.tags.filter(t, t in event.data.tags).size() == 2", true),
        ("event.data.exists_one(name, name == 'rate')", true),
        ("event.data.tags[event.data.amount - 149] == 'b'", true),
        ("event.data.tags[event.data.rate] == 'b'", false),
        ("{'a': event.data.tags}['a'] == event.data.tags", true),
        ("event.?data.?amount.orValue(0) == 150 && !event.?gone.hasValue()", true),
        ("event.data[?'gone'].orValue('x') == 'x'", true),
        ("event.data.tags.all(t, event.data.tags.exists(u, u == t))", true),
    ] {
        assert_eq!(holds(rule), expected, "{rule}");
    }
}

#[test]
fn bad_rules_say_what_is_wrong() {
    assert_eq!(compile("  ").unwrap_err(), ConditionError::Empty);
    let long = format!("event.type == '{}'", "x".repeat(TEXT_BYTES_MAX));
    let bytes = long.len();
    assert_eq!(compile(&long).unwrap_err(), ConditionError::TooLong { bytes });
    let error = compile("evnt.type == 'x'").unwrap_err().to_string();
    assert_eq!(error, "the rule `evnt.type == 'x'` uses `evnt`; the only variable is `event`");

    for (call, name) in [
        ("nothing(event.type)", "nothing"),
        ("math.pow(2, 3)", "math.pow"),
        ("event.type.lower() == 'x'", "lower"),
    ] {
        let error = compile(call).unwrap_err().to_string();
        assert_eq!(
            error,
            format!("the rule `{call}` calls `{name}`, and there is no such function")
        );
    }

    for bad in [
        "event.type ==",
        "event.type = 'x'",
        "'open",
        "((",
        "event.[",
        "event.type == 'x' and true",
        "event.type.matches('(')",
    ] {
        let error = compile(bad).unwrap_err();
        assert!(matches!(error, ConditionError::Syntax { .. }), "{bad}: {error}");
        assert!(error.to_string().contains(bad), "{error}");
    }
}

/// The longest rules of the worst shapes, on a thread with the stack of a worker: neither compiling nor evaluating may
/// run out of it.
#[test]
fn the_longest_rules_do_not_exhaust_the_stack() {
    let longest =
        |piece: &str, end: &str| piece.repeat((TEXT_BYTES_MAX - end.len()) / piece.len()) + end;
    let depth = TEXT_BYTES_MAX / 2;
    let shapes = [
        "1+".repeat(DEPTH_MAX - 3) + "1 == 2",
        "event".to_owned() + &"[0]".repeat(DEPTH_MAX - 2),
        "[1]".to_owned() + &".map(x,x)".repeat(DEPTH_MAX - 2),
        "[1].all(x,".repeat(5) + "true" + &")".repeat(5),
        "(event.a || ".repeat(DEPTH_MAX - 3) + "event.a" + &")".repeat(DEPTH_MAX - 3),
        longest("1+", "1 == 2"),
        longest("!", "true"),
        longest("-", "1 == 1"),
        longest("true && ", "true"),
        longest("true ? true : ", "false"),
        "(".repeat(depth) + &")".repeat(depth),
        "[".repeat(depth) + &"]".repeat(depth),
        "event".to_owned() + &".a".repeat((TEXT_BYTES_MAX - 5) / 2),
        "event".to_owned() + &"[0]".repeat((TEXT_BYTES_MAX - 5) / 3),
        "[1]".to_owned() + &".map(x,x)".repeat((TEXT_BYTES_MAX - 3) / 9),
        longest("[1].all(x,", ""),
        "[1].all(x,".repeat(80) + "true" + &")".repeat(80),
    ];

    for shape in shapes {
        let start = shape.chars().take(12).collect::<String>();
        let body = move || {
            if let Ok(condition) = compile(&shape) {
                let _holds = condition.holds(&Subject::new(&event()));
            }
        };
        let thread = std::thread::Builder::new().stack_size(2 * 1024 * 1024);
        let thread = thread.spawn(body).unwrap();
        assert!(thread.join().is_ok(), "{start}");
    }
}

/// A list of `count` small numbers.
fn numbers(count: usize) -> Value {
    vec![1; count].into()
}

/// Conditions that would take hours, or gigabytes, end soon and are false.
#[test]
fn expensive_conditions_exhaust_the_budget() {
    let document = json!({
        "a": numbers(10_000), "b": numbers(10_000), "deep": [numbers(10_000)], "text": "x".repeat(1 << 20),
    });
    let small = json!({ "a": [1], "b": [1], "text": "" });
    let document = Subject::new(&document);
    let doubled = "e.text".to_owned() + &" + e.text".repeat(9);
    let doubled = format!("size([{doubled}].map(x, x + x + x + x).map(x, x + x + x + x)) == 1");
    for rule in [
        "e.a.exists(x, e.b.exists(y, x + y == 3))",
        "e.a.all(x, !(2 in e.b))",
        "e.a.all(x, e.deep == e.deep)",
        "e.a.all(x, e.deep.exists(y, size(y) > 0))",
        "e.a.all(x, size([e.b, e.b]) == 2)",
        "e.a.all(x, !e.text.contains('xy'))",
        "e.a.all(x, e.?b.hasValue())",
        "e.a.all(x, 'x'.matches(string(x) + '|x'))",
        "e.a.map(x, e.b.map(y, y)).size() == 10000",
        &doubled,
    ] {
        let condition = Condition::compile(rule, "e").unwrap();
        let Evaluated { result, is_within_budget } = condition.evaluate(&document);
        assert!(!is_within_budget && matches!(result, Ok(Err(_))), "{rule}: {result:?}");
        assert!(condition.evaluate(&Subject::new(&small)).is_within_budget, "{rule}");
    }
    let fractional_index = Condition::compile("e.a.all(x, e.b[x + 0.5] == 1)", "e").unwrap();
    assert!(!fractional_index.holds(&document));
}

/// The fast path leaves expensive evaluations to the `cel` crate, which is metered.
#[test]
fn fast_path_gives_up_on_large_documents() {
    let deep = json!(vec![vec![vec!["x"; 50]; 50]; 50]);
    let document = json!({ "a": numbers(200_000), "deep": deep, "text": "x".repeat(2 << 20) });
    for rule in [
        "2 in e.a",
        "e.a.all(x, x == 1)",
        "e.deep.all(x, x.all(y, y.all(z, z != 'y')))",
        "e.text.matches('y')",
        "size(e.text + e.text) == 1",
    ] {
        let condition = Condition::compile(rule, "e").unwrap();
        let plain = condition.plain.as_ref().unwrap();
        assert_eq!(plain.holds(&document), Err(Unresolved::NeedsCel), "{rule}");
        let small = json!({ "a": [1], "deep": [[["x"]]], "text": "x" });
        assert!(plain.holds(&small).is_ok(), "{rule}");
    }
}

/// The budget covers one pass over a large event.
#[test]
fn conditions_may_go_through_a_large_event() {
    let line = |n: usize| json!({ "sku": format!("article {n}"), "price": n, "count": 1, "tags": ["a", "b"] });
    let event =
        json!({ "lines": (0..20_000).map(line).collect::<Vec<_>>(), "wanted": "article 19999" });
    let subject = Subject::new(&event);
    for rule in [
        "event.lines.exists(l, l.sku == event.wanted)",
        "event.lines.exists(l, l.tags.exists(t, t == 'b') && l.price * l.count > 19998)",
        "event.lines.exists(l, l.sku.matches('^article 1999[89]$'))",
        "event.lines.filter(l, l.price > 19998).size() == 1",
    ] {
        assert!(compile(rule).unwrap().holds(&subject), "{rule}");
    }
}

#[test]
fn rule_over_budget_for_any_document_is_rejected() {
    let grown = "['aaaaaaaaaaaaaaaa']".to_owned() + &".map(x,x+x+x+x)".repeat(14) + ".size() == 1";
    let list = format!("[{}]", vec!["1"; 90].join(","));
    let nested = |inner: &str, name: &str| format!("{list}.all({name}, {inner})");
    let loops = nested(&nested(&nested(&nested("true", "d"), "c"), "b"), "a");
    for rule in [grown, loops] {
        let error = compile(&rule).unwrap_err();
        assert_eq!(error, ConditionError::TooMuch { rule });
    }
}

/// Typical conditions are evaluated without the `cel` crate.
#[test]
fn most_conditions_are_plain() {
    for (rule, plain) in [
        ("event.type == 'order.created'", true),
        ("'NL' != event.data.country && 18 <= event.data.age", true),
        ("event.type in ['a', 'b'] || 'beta' in event.data.groups", true),
        ("!(has(event.data.x) && event['data']['x'].startsWith('y'))", true),
        ("event.data.vip", true),
        ("event.data.a == event.data.b", true),
        ("event.data.tags.exists(t, t == 'b') && event.data.tags.all(t, t.startsWith('a'))", true),
        ("event.data.price * event.data.count + 1 > 5", true),
        ("size(event.data.tags) > 1 || event.data.name.size() < 3", true),
        ("event.type.matches('^order[.]')", true),
        ("event.data.lines.exists(l, l.sku == event.data.wanted)", false),
        ("event.data.tags.filter(t, t == 'b').size() > 0", false),
        ("event.data.tags.exists_one(t, t == 'b')", false),
        ("(event.data.vip ? 1 : 2) == 1", false),
        ("event.data.amount + 1u > 5u", false),
    ] {
        assert_eq!(compile(rule).unwrap().plain.is_some(), plain, "{rule}");
    }
}

/// Fields of all types, some of them missing.
fn field() -> impl Strategy<Value = &'static str> {
    select(vec![
        "e.text",
        "e.int",
        "e.big",
        "e.float",
        "e.yes",
        "e.nil",
        "e.list",
        "e.inner",
        "e['inner']",
        "e.inner.text",
        "e.inner['int']",
        "e.gone",
        "e.gone.text",
        "e.text.gone",
        "e",
    ])
}

/// Literals of all types.
fn literal() -> impl Strategy<Value = &'static str> {
    select(vec![
        "'a'",
        "'ab'",
        "''",
        "1",
        "-1",
        "1u",
        "1.0",
        "1.5",
        "9223372036854775807",
        "18446744073709551615u",
        "9223372036854775808.0",
        "true",
        "false",
        "null",
        "b'a'",
    ])
}

/// Fields, and terms that are computed from them.
fn term() -> impl Strategy<Value = String> {
    let sign = select(vec!["+", "-", "*", "/", "%"]);
    prop_oneof![
        3 => field().prop_map(str::to_owned),
        2 => (field(), sign, prop_oneof![field(), literal()]).prop_map(|(f, s, o)| format!("{f} {s} {o}")),
        1 => field().prop_map(|f| format!("size({f})")),
        1 => field().prop_map(|f| format!("{f}.size()")),
    ]
}

fn operator() -> impl Strategy<Value = &'static str> {
    select(vec!["==", "!=", "<", "<=", ">", ">=", "in"])
}

fn rules() -> impl Strategy<Value = String> {
    let method = || select(vec!["startsWith", "endsWith", "contains"]);
    let has = ["e.text", "e.gone", "e.gone.text", "e.text.gone", "e.inner.int"];
    let leaf = prop_oneof![
        4 => (field(), operator(), literal()).prop_map(|(f, o, l)| format!("{f} {o} {l}")),
        4 => (literal(), operator(), field()).prop_map(|(l, o, f)| format!("{l} {o} {f}")),
        3 => (term(), operator(), prop_oneof![term(), literal().prop_map(str::to_owned)])
            .prop_map(|(t, o, other)| format!("{t} {o} {other}")),
        2 => (field(), prop::collection::vec(literal(), 0..3))
            .prop_map(|(f, l)| format!("{f} in [{}]", l.join(", "))),
        3 => (field(), method(), prop_oneof![2 => literal(), 1 => field()])
            .prop_map(|(f, m, other)| format!("{f}.{m}({other})")),
        1 => (field(), select(vec!["^a", "b$", "^$"])).prop_map(|(f, p)| format!("{f}.matches('{p}')")),
        2 => (select(vec!["exists", "all"]), operator(), literal(), method())
            .prop_map(|(all, o, l, m)| format!("e.list.{all}(i, i {o} {l} || i.{m}('a'))")),
        1 => field().prop_map(str::to_owned),
        1 => select(has.map(|field| format!("has({field})")).to_vec()),
    ];

    leaf.prop_recursive(3, 8, 2, |inner| {
        prop_oneof![
            (inner.clone(), inner.clone()).prop_map(|(a, b)| format!("({a}) && ({b})")),
            (inner.clone(), inner.clone()).prop_map(|(a, b)| format!("({a}) || ({b})")),
            inner.prop_map(|a| format!("!({a})")),
        ]
    })
}

fn documents() -> impl Strategy<Value = Value> {
    let text = || select(vec![json!("a"), json!("ab"), json!("b"), json!("")]);
    let number = || {
        select(vec![
            json!(0),
            json!(1),
            json!(-1),
            json!(1.0),
            json!(1.5),
            json!(i64::MAX),
            json!(i64::MAX.unsigned_abs() + 1),
            json!(u64::MAX),
        ])
    };

    let any = || {
        prop_oneof![
            text(),
            number(),
            select(vec![json!(null), json!(true), json!(false), json!(["a"])])
        ]
    };
    (text(), number(), number(), any(), prop::collection::vec(any(), 0..3), any()).prop_map(
        |(text, int, float, yes, list, inner)| {
            let inner = if inner.is_null() { json!({ "text": text, "int": int }) } else { inner };
            json!({
                "text": text, "int": int, "float": float, "big": u64::MAX, "yes": yes, "nil": null, "list": list, "inner": inner,
            })
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2_000, ..ProptestConfig::default() })]

    /// The fast path and the `cel` crate give the same results and the same errors.
    #[test]
    fn fast_path_agrees_with_the_cel_crate(rule in rules(), documents in prop::collection::vec(documents(), 4)) {
        let program = ENV.compile(&rule).unwrap();
        if let Some(plain) = Plain::new(program.expression(), "e") {
            let metered = Metered::new(program.expression().clone()).unwrap();
            for document in &documents {
                let expected = match metered.run(|rule| Subject::new(document).execute(rule, "e")).result {
                    Ok(cel::Value::Bool(holds)) => Ok(holds),
                    _ => Err(Unresolved::Error),
                };
                let actual = plain.holds(document);
                prop_assert!(actual == expected || actual == Err(Unresolved::NeedsCel), "{actual:?}: {rule} of {document}");
            }
        }
    }
}
