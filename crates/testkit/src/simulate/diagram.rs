//! The sequence diagram of a run, as plain text.

use crate::interaction::{Interaction, Kind};

/// A longer run is shown from a little before its first fault.
const ROWS_MAX: usize = 40;
const ROWS_BEFORE_FAULT: usize = 12;
const NAME_WIDTH_MAX: usize = 14;
const LABEL_WIDTH_MAX: usize = 60;

struct Row<'a> {
    interaction: &'a Interaction,
    times: usize,
}

/// Shows a sequence that repeats, such as a failing handler with its requests, only once.
fn without_repetitions<'a>(mut rest: &[&'a Interaction]) -> Vec<Row<'a>> {
    const SEQUENCE_MAX: usize = 8;
    /// Two equal requests are often a race, which has to stay visible.
    const TIMES_MIN: usize = 3;

    let mut rows = Vec::new();
    while !rest.is_empty() {
        let times_of = |length| {
            rest.chunks(length).take_while(|chunk| Some(*chunk) == rest.get(..length)).count()
        };
        let repeated = (1..=SEQUENCE_MAX).find(|length| times_of(*length) >= TIMES_MIN);
        let length = repeated.unwrap_or(1);
        let times = repeated.map_or(1, times_of);
        rows.extend(rest[..length].iter().map(|interaction| Row { interaction, times }));
        rest = &rest[length * times..];
    }
    rows
}

pub(super) fn draw(interactions: &[Interaction]) -> String {
    // A call is drawn where it reaches its target.
    let shown = interactions.iter().filter(|interaction| {
        interaction.fault.is_some()
            || interaction.kind != Kind::Invoke
                && (interaction.takes_faults() || interaction.kind != Kind::Read)
    });
    let all_rows = without_repetitions(&Vec::from_iter(shown));
    let first_fault =
        all_rows.iter().position(|row| row.interaction.fault.is_some()).unwrap_or_default();
    let start =
        first_fault.saturating_sub(ROWS_BEFORE_FAULT).min(all_rows.len().saturating_sub(ROWS_MAX));
    let rows = &all_rows[start..all_rows.len().min(start + ROWS_MAX)];

    let mut parties = Vec::new();
    for party in rows.iter().flat_map(|row| [&row.interaction.from, &row.interaction.to]) {
        if !parties.contains(&party) {
            parties.push(party);
        }
    }

    let width = parties
        .iter()
        .map(|party| party.chars().count())
        .max()
        .unwrap_or_default()
        .clamp(4, NAME_WIDTH_MAX)
        + 1;

    let heading: String = parties
        .iter()
        .map(|party| format!("{:<width$.NAME_WIDTH_MAX$}", party.escape_debug().to_string()))
        .collect();
    let mut lines = vec![heading.trim_end().to_owned()];
    if start > 0 {
        lines.push(format!("({start} earlier)"));
    }

    for row in rows {
        let interaction = row.interaction;
        let column =
            |party| width * parties.iter().position(|other| *other == party).unwrap_or_default();
        let mut line =
            arrow(width, parties.len(), column(&interaction.from), column(&interaction.to));
        line += &format!(" {:.LABEL_WIDTH_MAX$}", interaction.label());
        line.extend(interaction.status.map(|status| format!(" ({status})")));
        if row.times > 1 {
            line += &format!(", {} times", row.times);
        }
        line.extend(interaction.fault.map(|fault| format!("   <== {fault}")));
        lines.push(line);
    }

    let later = all_rows.len() - start - rows.len();
    if later > 0 {
        lines.push(format!("({later} later)"));
    }
    lines.join("\n")
}

/// One row of the lifelines, with an arrow between two columns.
fn arrow(width: usize, parties: usize, from: usize, to: usize) -> String {
    let character = |column: usize| match column {
        _ if from < to && column + 1 == to => '>',
        _ if from >= to && column == to + 1 => '<',
        _ if from.min(to) < column && column < from.max(to) => '-',
        _ if column.is_multiple_of(width) => '|',
        _ => ' ',
    };
    (0..=width * (parties - 1) + 1).map(character).collect()
}

#[cfg(test)]
#[test]
fn arrows_cross_lifelines_and_equal_rows_are_counted() {
    let call = Interaction {
        status: Some(200),
        ..Interaction::new(Kind::Call, "test", "pay", "call", "/charge")
    };
    let save = Interaction {
        fault: Some(crate::fault_kind::FaultKind::Fail),
        ..Interaction::new(Kind::Write, "pay", "store", "save", "a\nb")
    };
    let back = Interaction::new(Kind::Delivery, "store", "test", "event", "paid");
    let expected = [
        "test  pay   store",
        "|---->|     |  call /charge (200)",
        "|     |---->|  save a\\nb, 3 times   <== fail",
        "|<----------|  event paid",
    ];
    assert_eq!(draw(&[call, save.clone(), save.clone(), save, back]), expected.join("\n"));
}
