"""The commands of one run: those that its code has made, and which of them are stored.

A command gets its number at the end of its turn. In a replay it takes that of the stored command
that it matches. So the order among the commands of one turn does not matter.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from outrigger import _wire
from outrigger._workflows.payloads import agrees, parse

WORK = ("step", "child")
MESSAGES = ("send", "reply")
# A replay knows by this command that a step was to be retried. So it is stored even if the code
# has stopped waiting for it, or has ended, within the same turn.
BACKOFF = "backoff"
SHOWN_CHARACTERS = 200
NOUNS = {
    "step": "the step {}",
    "child": "the child workflow {}",
    "sleep": "a timer",
    "wait": "the wait for the signal {}",
    "backoff": "the pause before a retry",
    "send": "the signal {}",
    "reply": "the answer to an update",
}


class Diverged(Exception):
    """The code does not ask for the stored command `number`."""

    def __init__(self, message: str, number: int) -> None:
        super().__init__(message)
        self.number = number


@dataclass(eq=False)
class Command:
    message: _wire.TurnCommand
    place: str
    on_outcome: Callable[[_wire.TurnEvent], None] | None = None
    on_interrupt: Callable[[], object] | None = None
    compares_input: bool = True

    def has_id_of(self, stored: _wire.TurnCommand) -> bool:
        id = self.message.get("id")
        return id is not None and id == stored.get("id") and self.is_close_to(stored)

    def is_same(self, stored: _wire.TurnCommand) -> bool:
        # A further attempt is known by its key, since a rerun may have given it another input.
        if self.message["type"] == "step" and "id" in self.message:
            return stored["type"] == "step" and stored.get("id") == self.message["id"]
        # Two children with one input, or two timers, may be asked for in another order than before.
        for field in ("id", "at"):
            given, known = self.message.get(field), stored.get(field)
            if given is not None and known is not None and given != known:
                return False
        return self._is_like(stored) and stored.get("input") == self.message.get("input")

    def is_close_to(self, stored: _wire.TurnCommand) -> bool:
        if not self._is_like(stored):
            return False
        if not self.compares_input or stored.get("anyInput"):
            return True
        return agrees(parse(stored.get("input")), parse(self.message.get("input")))

    def _is_like(self, stored: _wire.TurnCommand) -> bool:
        return (stored["type"], stored.get("name")) == (self.message["type"], self.message["name"])


def _shown(command: _wire.TurnCommand) -> str:
    noun = NOUNS[command["type"]].format(command.get("name"))
    given = command.get("input")
    if given is None or command["type"] == "reply":
        return noun
    return f"{noun} with {given[:SHOWN_CHARACTERS]}"


class Journal:
    def __init__(self) -> None:
        # A dict, as an ordered set.
        self._unsent: dict[Command, None] = {}
        self._open: dict[int, Command] = {}
        self._withdrawn: dict[int, None] = {}
        self._last_number = 0

    def add(self, command: Command) -> Command:
        self._unsent[command] = None
        return command

    def withdraw(self, command: Command, *, tell: bool = True) -> None:
        """The code no longer waits for `command`. A step or a child stays open until it ends."""
        if command.message["type"] == BACKOFF:
            command.on_outcome = None
        else:
            self._unsent.pop(command, None)
        number = command.message["number"]
        if self._open.get(number) is command:
            if command.message["type"] not in WORK:
                del self._open[number]
            if tell:
                self._withdrawn[number] = None

    def close(self, number: int) -> Command | None:
        """The command whose outcome has arrived, unless it was withdrawn."""
        self._withdrawn.pop(number, None)
        return self._open.pop(number, None)

    def running(self) -> list[Command]:
        """The steps and children that have been stored, and have not ended."""
        return [command for command in self._open.values() if command.message["type"] in WORK]

    def pending(self) -> list[Command]:
        commands = [*self._open.values(), *self._unsent]
        return [command for command in commands if command.message["type"] not in MESSAGES]

    def flush(self, kinds: Sequence[str] | None) -> tuple[list[_wire.TurnCommand], list[int]]:
        """Ends a new turn. Returns its commands of these `kinds`, and the withdrawn numbers."""
        commands = [
            one for one in self._unsent if kinds is None or one.message["type"] in (*kinds, BACKOFF)
        ]
        for command in commands:
            self._mark_stored(command, self._last_number + 1)
        withdrawn = list(self._withdrawn)
        self._withdrawn.clear()
        return [command.message for command in commands], withdrawn

    def match(self, stored_commands: Sequence[_wire.TurnCommand], state: Callable[[], str]) -> None:
        """Ends a replayed turn. `state` says what the code does if it asks for nothing."""
        self._withdrawn.clear()
        unmatched = list(stored_commands)
        # The best matches first, so that no command takes the stored one of another.
        for matches in (Command.has_id_of, Command.is_same, Command.is_close_to):
            unmatched = [stored for stored in unmatched if not self._take(stored, matches)]
        if unmatched:
            raise Diverged(self._difference(unmatched[0], state), unmatched[0]["number"])

    def _take(
        self, stored: _wire.TurnCommand, matches: Callable[[Command, _wire.TurnCommand], bool]
    ) -> bool:
        # Only children are known by ids of the code's choice. A large fan-out of steps is not searched.
        if matches is Command.has_id_of and stored["type"] != "child":
            return False
        found = next((one for one in self._unsent if matches(one, stored)), None)
        if found:
            self._mark_stored(found, stored["number"])
        return found is not None

    def _mark_stored(self, command: Command, number: int) -> None:
        del self._unsent[command]
        command.message["number"] = number
        self._last_number = max(self._last_number, number)
        if command.on_outcome:
            self._open[number] = command

    def _difference(self, stored: _wire.TurnCommand, state: Callable[[], str]) -> str:
        history = f"but number {stored['number']} in the history is {_shown(stored)}"
        alike = next((one for one in self._unsent if one._is_like(stored)), None)
        asked = alike or next(iter(self._unsent), None)
        if asked is None:
            return f"{state()}, {history}"
        hint = ""
        if alike and stored["type"] == "step":
            hint = ". If that is intended, declare the step with compare_input=False"
        return f"{asked.place} asks for {_shown(asked.message)}, {history}{hint}"
