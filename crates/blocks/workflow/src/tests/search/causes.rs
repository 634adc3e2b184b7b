//! The failures of one bug have one cause, and those of two bugs have two.

use crate::{
    Instance,
    events::{event, failure},
};
use outrigger_proto::workflows::{self as pb, TaskFailureDetails, history_event::EventType};

/// How each SDK passes on the message of an activity: Python and JavaScript, Go, Java.
const WRAPPERS: [(&str, &str); 3] = [
    ("TaskFailedError", "order-7: Activity task #1 failed: "),
    ("*errors.errorString", "task failed with an error: "),
    ("sdk.TaskFailedException", "Task 'charge' (#1) failed with an unhandled exception: "),
];

/// An instance with this `input`, whose `step` has failed. It has then compensated, and failed with `own`.
fn failed(
    input: &str,
    (step, of_step): (&str, TaskFailureDetails),
    own: TaskFailureDetails,
) -> Instance {
    let scheduled = |name: &str| {
        EventType::TaskScheduled(pb::TaskScheduledEvent {
            name: name.to_owned(),
            ..Default::default()
        })
    };

    let started = pb::ExecutionStartedEvent { input: Some(input.to_owned()), ..Default::default() };
    let step_failed = pb::TaskFailedEvent {
        task_scheduled_id: 1,
        failure_details: Some(of_step),
        ..Default::default()
    };
    let refunded = pb::TaskCompletedEvent { task_scheduled_id: 2, ..Default::default() };
    let history = [
        event(-1, 0, EventType::ExecutionStarted(started)),
        event(1, 0, scheduled(step)),
        event(-1, 0, EventType::TaskFailed(step_failed)),
        event(2, 0, scheduled("refund")),
        event(-1, 0, EventType::TaskCompleted(refunded)),
    ];

    let mut instance = Instance { failure: Some(own), ended_us: 1, ..Instance::default() };
    instance.summarize(&history);
    instance
}

fn cause_of(input: &str, step: &str, of_step: TaskFailureDetails) -> String {
    let own = failure(WRAPPERS[0].0, format!("{}{}", WRAPPERS[0].1, of_step.error_message));
    failed(input, (step, of_step), own).error().unwrap().cause.to_string()
}

fn cause(input: &str, message: &str) -> String {
    cause_of(input, "charge", failure("Error", message.to_owned()))
}

#[test]
fn the_error_of_the_step_is_found_behind_the_wrapper_of_each_sdk() {
    for message in ["no price", ""] {
        for (wrapper, prefix) in WRAPPERS {
            let of_step = ("charge", failure("KeyError", message.to_owned()));
            let instance = failed("", of_step, failure(wrapper, format!("{prefix}{message}")));
            let error = instance.error().unwrap();
            assert_eq!(
                (error.error_type, error.step, &*error.headline()),
                ("KeyError", Some("charge"), message)
            );
        }
    }
}

#[test]
fn a_failure_that_the_code_has_handled_is_not_the_cause_of_a_later_one() {
    let handled = ("charge", failure("KeyError", "no price".to_owned()));
    let instance = failed("", handled, failure("ZeroDivisionError", "division by zero".to_owned()));
    let error = instance.error().unwrap();
    assert_eq!((error.error_type, error.step), ("ZeroDivisionError", None));
}

#[test]
fn data_in_a_message_does_not_split_a_group() {
    for (one, other) in [
        ("order 404 has no price", "order 98127 has no price"),
        ("no row A-17.", "no row 6f1c0b9e-52aa-4c1d-9e0f-7a5b3c2d1e0f."),
        ("no key abcdef", "no key 12ab34"),
        ("cannot mail ann@example.com", "cannot mail bob@example.org"),
        (
            "GET /orders/7 at 2027-01-04T10:00:00Z took 1.5s",
            "GET /orders/8 at 2027-01-05T11:30:00Z took 30s",
        ),
        ("boom\n  at line a", "boom\n  at line b"),
    ] {
        assert_eq!(cause("", one), cause("", other), "{one}");
    }
    assert_eq!(
        cause(r#"{"to": [{"name": "Ann"}]}"#, "unknown customer 'Ann'"),
        cause(r#"{"to": [{"name": "Bob van Dijk"}]}"#, "unknown customer 'Bob van Dijk'")
    );
}

#[test]
fn other_words_types_steps_statuses_and_places_make_other_groups() {
    let input = r#"{"vat": 1, "iban": 2}"#;
    assert_ne!(cause(input, "'vat'"), cause(input, "'iban'"));
    assert_ne!(cause("", "bank answered 503"), cause("", "bank answered 404"));
    let of = |step, error_type| cause_of("", step, failure(error_type, "no".to_owned()));
    assert_ne!(of("step1", "KeyError"), of("step2", "KeyError"));
    assert_ne!(of("step1", "KeyError"), of("step1", "TypeError"));

    let at = |trace: String| {
        let details = TaskFailureDetails {
            stack_trace: Some(trace),
            ..failure("TypeError", "None".to_owned())
        };
        cause_of("", "charge", details)
    };

    let python = |line, code| {
        format!(
            "  File \"sdk.py\", line 1, in run\n    f()\n  File \"shop.py\", line {line}, in charge\n    {code}\n"
        )
    };
    assert_eq!(at(python(7, "a['vat']")), at(python(9, "a['vat']")));
    assert_ne!(at(python(7, "a['vat']")), at(python(7, "b['iban']")));

    let javascript = |function, line| {
        format!("TypeError: None\n    at {function} (shop.js:{line}:3)\n    at run (sdk.js:1:1)")
    };
    assert_eq!(at(javascript("vat", 7)), at(javascript("vat", 9)));
    assert_ne!(at(javascript("vat", 7)), at(javascript("iban", 7)));
}
