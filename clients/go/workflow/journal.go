// The commands of one run: those that its code has made, and which of them are stored.
//
// A command gets its number at the end of its turn. In a replay it takes that of the stored command
// that it matches. So the order among the commands of one turn does not matter.

package workflow

import (
	"fmt"
	"maps"
	"slices"

	"outrigger.dev/outrigger.git/clients/go/internal/wire"
)

const shownRunes = 200

type command struct {
	message wire.TurnCommand
	place   string
	// onOutcome and onInterrupt are nil for a message, which nothing waits for.
	onOutcome     func(wire.TurnEvent)
	onInterrupt   func()
	takesAnyInput bool
}

func (c *command) isWork() bool {
	return c.message.Type == commandStep || c.message.Type == commandChild
}

func (c *command) isMessage() bool {
	return c.message.Type == commandSend || c.message.Type == commandReply
}

// isBackoff is true for the command by which a replay knows that a step was to be retried. So that is
// stored even if the code has stopped waiting for it, or has ended, within the same turn.
func (c *command) isBackoff() bool { return c.message.Type == commandBackoff }

func (c *command) isLike(stored wire.TurnCommand) bool {
	return stored.Type == c.message.Type && stored.Name == c.message.Name
}

func (c *command) isSame(stored wire.TurnCommand) bool {
	// A further attempt is known by its key, since a rerun may have given it another input.
	if c.message.Type == commandStep && c.message.ID != "" {
		return stored.Type == commandStep && stored.ID == c.message.ID
	}
	return c.isLike(stored) && stored.Input == c.message.Input
}

func (c *command) hasIDOrTime() bool { return c.message.ID != "" || c.message.At != nil }

func (c *command) sharesIDAndTime(stored wire.TurnCommand) bool {
	given, known := c.message.At, stored.At
	return c.message.ID == stored.ID && (given == nil || known != nil && *given == *known)
}

func (c *command) isCloseTo(stored wire.TurnCommand) bool {
	return c.isLike(stored) && (c.takesAnyInput || stored.AnyInput || agrees(parse(stored.Input), parse(c.message.Input)))
}

func shown(message wire.TurnCommand) string {
	noun := map[string]string{
		commandStep:    "the step " + message.Name,
		commandChild:   "the child workflow " + message.Name,
		commandSleep:   "a timer",
		commandWait:    "the wait for the signal " + message.Name,
		commandBackoff: "the pause before a retry",
		commandSend:    "the signal " + message.Name,
		commandReply:   "the answer to an update",
	}[message.Type]
	if message.Input == "" || message.Type == commandReply {
		return noun
	}
	return fmt.Sprintf("%s with %.*s", noun, shownRunes, message.Input)
}

// divergence says that the code does not ask for a stored command.
type divergence struct {
	message string
	number  int32
}

func (d *divergence) Error() string { return d.message }

type journal struct {
	unsent     []*command
	open       map[int32]*command
	withdrawn  map[int32]bool
	lastNumber int32
}

func (j *journal) add(c *command) *command {
	j.unsent = append(j.unsent, c)
	return c
}

// withdraw ends the wait for a command. A step or a child stays open until it ends.
func (j *journal) withdraw(c *command, tell bool) {
	if c.isBackoff() {
		c.onOutcome = nil
	} else if position := slices.Index(j.unsent, c); position >= 0 {
		j.unsent = slices.Delete(j.unsent, position, position+1)
	}
	if number := c.message.Number; j.open[number] == c {
		if !c.isWork() {
			delete(j.open, number)
		}
		if tell {
			j.withdrawn[number] = true
		}
	}
}

// close returns the command whose outcome has arrived, or nil if it was withdrawn.
func (j *journal) close(number int32) *command {
	c := j.open[number]
	delete(j.withdrawn, number)
	delete(j.open, number)
	return c
}

func (j *journal) opened() (commands []*command) {
	for _, number := range slices.Sorted(maps.Keys(j.open)) {
		commands = append(commands, j.open[number])
	}
	return commands
}

// running returns the steps and children that have been stored, and have not ended.
func (j *journal) running() []*command {
	return slices.DeleteFunc(j.opened(), func(c *command) bool { return !c.isWork() })
}

func (j *journal) pending() []*command {
	return slices.DeleteFunc(append(j.opened(), j.unsent...), (*command).isMessage)
}

// flush ends a new turn. It returns its backoffs and wanted commands, and the withdrawn numbers.
func (j *journal) flush(isWanted func(*command) bool) (messages []wire.TurnCommand, withdrawn []int32) {
	var left []*command
	for _, c := range j.unsent {
		if c.isBackoff() || isWanted(c) {
			j.markStored(c, j.lastNumber+1)
			messages = append(messages, c.message)
		} else {
			left = append(left, c)
		}
	}
	j.unsent = left
	withdrawn = slices.Sorted(maps.Keys(j.withdrawn))
	clear(j.withdrawn)
	return messages, withdrawn
}

// match ends a replayed turn. state says what the code does if it asks for nothing.
func (j *journal) match(stored []wire.TurnCommand, state func() string) error {
	clear(j.withdrawn)
	// Equal ids and times go first. Otherwise a loop over a map could swap the outcomes of children or
	// timers that differ in nothing else.
	for _, needsIDAndTime := range []bool{true, false} {
		stored = j.assign(stored, (*command).isSame, needsIDAndTime)
		stored = j.assign(stored, (*command).isCloseTo, needsIDAndTime)
	}
	if len(stored) > 0 {
		return &divergence{j.difference(stored[0], state), stored[0].Number}
	}
	return nil
}

// assign gives the number of each stored command to the first unsent one that fits, and returns the rest.
func (j *journal) assign(stored []wire.TurnCommand, fits func(*command, wire.TurnCommand) bool, needsIDAndTime bool) (left []wire.TurnCommand) {
	candidates := slices.DeleteFunc(slices.Clone(j.unsent), func(c *command) bool { return needsIDAndTime && !c.hasIDOrTime() })
	assigned := map[*command]bool{}
	for _, one := range stored {
		position := slices.IndexFunc(candidates, func(c *command) bool {
			return (!needsIDAndTime || c.sharesIDAndTime(one)) && fits(c, one)
		})
		if position < 0 {
			left = append(left, one)
			continue
		}
		j.markStored(candidates[position], one.Number)
		assigned[candidates[position]] = true
		candidates = slices.Delete(candidates, position, position+1)
	}
	j.unsent = slices.DeleteFunc(j.unsent, func(c *command) bool { return assigned[c] })
	return left
}

func (j *journal) markStored(c *command, number int32) {
	c.message.Number = number
	j.lastNumber = max(j.lastNumber, number)
	if c.onOutcome != nil {
		j.open[number] = c
	}
}

func (j *journal) difference(stored wire.TurnCommand, state func() string) string {
	history := fmt.Sprintf("but number %d in the history is %s", stored.Number, shown(stored))
	if len(j.unsent) == 0 {
		return state() + ", " + history
	}
	alike := slices.IndexFunc(j.unsent, func(c *command) bool { return c.isLike(stored) })
	if alike >= 0 && stored.Type == commandStep {
		history += ". If that is intended, declare the step with WithAnyInput"
	}
	asked := j.unsent[max(alike, 0)]
	return fmt.Sprintf("%s asks for %s, %s", asked.place, shown(asked.message), history)
}
