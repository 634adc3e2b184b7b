//! The state of a group at one revision: live members, current owners and planned owners.

use super::{
    GroupError, Groups, MEMBERS_MAX, ROWS_MAX,
    assignment::{Candidate, Piece, plan},
    ranges::Extent,
    tables::{GROUPS, MEMBERS, MemberRow, SLOTS, SlotRow},
};
use futures_util::future::try_join;
use outrigger_kernel::{Deadline, Wall};
use outrigger_keyspace::{Direction, Page, TransactError, Tx};
use std::{collections::BTreeMap, ops::Range};

/// A group with more members than this is large.
const SMALL_GROUP_MAX: usize = 16;
/// How many monitors a large group has. The others rely on them, and one may renew its session and yet be unable to read.
pub(super) const MONITORS: usize = 3;

/// A member with a live session.
#[derive(Clone, Debug)]
pub(super) struct Member {
    pub(super) name: String,
    pub(super) row: MemberRow,
    /// When its session ends unless it is renewed.
    pub(super) ends_at: Wall,
}

#[derive(Clone, Debug)]
pub(super) struct Slot {
    pub(super) extent: Extent,
    pub(super) row: SlotRow,
    pub(super) epoch: u64,
    /// The revision that wrote the row.
    pub(super) revision: u64,
    /// Its owner, as an index into the members; `None` if the owner's session or drain time has ended.
    pub(super) owner: Option<usize>,
    /// Until when a member that was just replaced may still commit under it.
    pub(super) held_until: Option<Wall>,
}

impl Slot {
    /// Whether no member can commit under it.
    pub(super) fn is_free(&self) -> bool {
        self.owner.is_none() && self.held_until.is_none()
    }

    /// Whether its owner should have given it up by now.
    pub(super) fn is_overdue(&self, now: Wall) -> bool {
        is_overdue(&self.row, now)
    }

    /// The deadline for giving it up, if it is draining.
    pub(super) fn drains_until(&self) -> Option<Wall> {
        (self.row.drain_until_ms > 0).then_some(Wall(self.row.drain_until_ms))
    }
}

pub(super) fn is_overdue(row: &SlotRow, now: Wall) -> bool {
    row.drain_until_ms > 0 && row.drain_until_ms <= now.0
}

#[derive(Clone, Debug)]
pub(super) struct GroupState {
    pub(super) now: Wall,
    /// The revision that wrote the group's own row; 0 if there is none.
    pub(super) revision: u64,
    /// Until when assignment is postponed, to wait for more members.
    pub(super) settled_at: Wall,
    /// The live members, ordered by name.
    pub(super) members: Vec<Member>,
    /// The names of members whose session has ended.
    pub(super) gone: Vec<String>,
    /// Ordered by range.
    pub(super) slots: Vec<Slot>,
}

type Refused = TransactError<GroupError>;

impl GroupState {
    pub(super) async fn read(groups: &Groups, tx: &Tx, group: &str) -> Result<Self, Refused> {
        let now = groups.space().now();
        let key = (groups.store(), group.to_owned());
        // Reads are concurrent, so that the round trips to a distant store do not grow with the group.
        let members = MEMBERS.range(&key);
        let slots = SLOTS.range(&key);
        let members = tx.scan(&members, 2 * MEMBERS_MAX, Direction::Forward);
        let slots = tx.scan(&slots, ROWS_MAX, Direction::Forward);
        let pages = async { Ok::<_, Refused>(try_join(members, slots).await?) };
        let (group_row, (members, slots)) = try_join(tx.get(&GROUPS, &key), pages).await?;
        let (revision, settled_at) = group_row
            .map_or_else(Default::default, |(row, value)| (value.revision, Wall(row.settled_ms)));
        let mut state = Self {
            now,
            revision,
            settled_at,
            members: Vec::new(),
            gone: Vec::new(),
            slots: Vec::new(),
        };
        state.read_members(groups, tx, members).await?;
        state.read_slots(groups, tx, slots).await?;
        Ok(state)
    }

    async fn read_members(&mut self, groups: &Groups, tx: &Tx, page: Page) -> Result<(), Refused> {
        let mut rows = Vec::with_capacity(page.entries.len());
        for entry in page.entries {
            let (_, _, name) = MEMBERS.decode_key(&entry.key)?;
            rows.push((name, MEMBERS.decode(entry.value.bytes)?));
        }

        let sessions = Vec::from_iter(rows.iter().map(|(_, row)| row.session.as_str()));
        let ends = groups.sessions.ends_of(tx, &sessions).await?;
        for ((name, row), ends_at) in rows.into_iter().zip(ends) {
            match ends_at {
                Some(ends_at) => self.members.push(Member { name, row, ends_at }),
                None => self.gone.push(name),
            }
        }
        Ok(())
    }

    async fn read_slots(&mut self, groups: &Groups, tx: &Tx, page: Page) -> Result<(), Refused> {
        let members = self.members.iter().enumerate();
        let owners: BTreeMap<&str, usize> =
            members.map(|(at, member)| (&*member.row.session, at)).collect();

        // When the sessions end that no member has. The empty one is that of a free slot.
        let mut others = BTreeMap::from([(String::new(), None)]);
        for entry in page.entries {
            let (_, _, slot) = SLOTS.decode_key(&entry.key)?;
            let revision = entry.value.revision;
            let row: SlotRow = SLOTS.decode(entry.value.bytes)?;
            let overdue = is_overdue(&row, self.now);
            let owner = if overdue { None } else { owners.get(&*row.session).copied() };
            let held_until = if overdue || owner.is_some() {
                None
            } else if let Some(ends_at) = others.get(&row.session) {
                *ends_at
            } else {
                let ends_at = groups.session_ends(tx, &row.session).await?;
                others.insert(row.session.clone(), ends_at);
                ends_at
            };

            let extent = Extent { slot, start: row.start, joins: row.joins };
            let epoch = if row.epoch == 0 { revision } else { row.epoch };
            self.slots.push(Slot { extent, row, epoch, revision, owner, held_until });
        }
        self.slots.sort_by_key(|slot| slot.extent.start);
        Ok(())
    }

    /// The index of the member with `session`.
    pub(super) fn member(&self, session: &str) -> Option<usize> {
        self.members.iter().position(|member| member.row.session == session)
    }

    pub(super) fn is_large(&self) -> bool {
        self.members.len() > SMALL_GROUP_MAX
    }

    /// Whether the member at this index is one of those that delete the rows of dead members.
    pub(super) fn is_monitor(&self, member: usize) -> bool {
        member == 0 || self.is_large() && member < MONITORS
    }

    /// The units of assignment, as ranges of positions: single slots, or slots that are being merged.
    pub(super) fn spans(&self) -> Vec<Range<usize>> {
        let mut spans: Vec<Range<usize>> = Vec::new();
        for (at, slot) in self.slots.iter().enumerate() {
            match spans.last_mut() {
                Some(last) if slot.extent.joins => last.end = at + 1,
                _ => spans.push(at..at + 1),
            }
        }
        spans
    }

    /// The planned owner of each span, as an index into the members.
    pub(super) fn plan(&self, group: &str, spans: &[Range<usize>]) -> Vec<usize> {
        let candidate = |member: &Member| Candidate::new(group, &member.name, member.row.capacity);
        let candidates: Vec<Candidate> = self.members.iter().map(candidate).collect();
        let piece = |span: &Range<usize>| {
            let slots = &self.slots[span.clone()];
            let owner = slots.iter().find_map(|slot| slot.owner);
            Piece { slot: slots[0].extent.slot, owner }
        };
        let pieces: Vec<Piece> = spans.iter().map(piece).collect();
        plan(&candidates, &pieces)
    }
}

impl Groups {
    /// Reads the current state of the group.
    pub(super) async fn state(
        &self,
        group: &str,
        deadline: Deadline,
    ) -> Result<GroupState, GroupError> {
        self.transact(deadline, async |tx: Tx| GroupState::read(self, &tx, group).await).await
    }
}
