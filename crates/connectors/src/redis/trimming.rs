//! Notices that a stream has lost entries which a group had not read. Redis passes over them silently.

use redis::{Cmd, cmd};
use std::time::Duration;

/// The least time between two checks, and between a warning and the next check.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(1);
pub(super) const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Servers before 7.0 do not count what a group has read. Later ones may count too little once there was a gap, so the
/// stream must also begin behind the group's position. No read passes a gap at the end of an empty stream, so the script does.
const HAS_GAP: &str = r"
    local function named(list)
        local fields = {}
        for at = 1, #list, 2 do fields[list[at]] = list[at + 1] end
        return fields
    end
    for _, fields in ipairs(redis.call('XINFO', 'GROUPS', KEYS[1])) do
        local group = named(fields)
        if group.name == ARGV[1] and group['entries-read']
            and #redis.call('XRANGE', KEYS[1], '-', group['last-delivered-id'], 'COUNT', 1) == 0 then
            local stream = named(redis.call('XINFO', 'STREAM', KEYS[1]))
            local last, added = stream['last-generated-id'], stream['entries-added']
            if stream.length > 0 then
                return added - stream.length > group['entries-read']
            elseif last ~= group['last-delivered-id'] and added > group['entries-read'] then
                redis.pcall('XGROUP', 'SETID', KEYS[1], ARGV[1], last, 'ENTRIESREAD', added)
                return true
            end
        end
    end";

/// The command that answers whether the next read of `group` skips entries.
pub(super) fn has_gap(topic: &str, group: &str) -> Cmd {
    let mut check = cmd("EVAL");
    check.arg(HAS_GAP).arg(1).arg(topic).arg(group);
    check
}
