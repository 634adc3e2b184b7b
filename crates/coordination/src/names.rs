//! Lists the names of locks or groups, with one read for each.

use outrigger_keyspace::{Corrupt, Direction, KeyRange, Level, Space, StoreFault};

/// The first `max` names that begin with `prefix`, in order. `range_of` gives the rows of a name, `name_of` the name of a row, and `range`
/// holds the rows of all names.
pub(crate) async fn names(
    space: &Space,
    range: KeyRange,
    prefix: &str,
    max: usize,
    range_of: impl Fn(&str) -> KeyRange,
    name_of: impl Fn(&[u8]) -> Result<String, Corrupt>,
) -> Result<Vec<String>, StoreFault> {
    let snapshot = space.snapshot(Level::Linearizable).await?;
    let mut names = Vec::new();
    let mut next = Some(range_of(prefix).start);
    while names.len() < max
        && let Some(start) = next
    {
        let rest = KeyRange { start, end: range.end.clone() };
        let page = snapshot.scan(&rest, 1, Direction::Forward).await?;
        let name = page.entries.first().map(|row| name_of(&row.key)).transpose()?;
        let Some(name) = name.filter(|name| name.starts_with(prefix)) else { break };
        next = range_of(&name).end;
        names.push(name);
    }
    Ok(names)
}
