// Feeds turns to the instances of a worker, and keeps their history as the runtime does.

package workflow

import (
	"cmp"
	"container/list"
	"context"
	"fmt"
	"io"
	"log/slog"
	"os"
	"reflect"
	"slices"
	"testing"

	"outrigger.dev/outrigger.git/clients/go/internal/wire"
)

const turnMillis = 1000

var (
	echo        = NewStep("echo", func(_ context.Context, value string) (int, error) { return len(value), nil }, WithRetry(Retry{Attempts: 2}))
	other       = Remote[string, int]("", "other")
	item        = NewSignal[int]("item")
	add         = NewUpdate[int, int]("add")
	peek        = NewQuery[None, int]("peek")
	cancelEvent = wire.TurnEvent{Type: eventCancel}
	itemEvent   = wire.TurnEvent{Type: eventSignal, Name: "item", Value: "1"}
	startEvent  = wire.TurnEvent{Type: eventStart, Name: "tested"}
)

func TestMain(m *testing.M) {
	slog.SetDefault(slog.New(slog.NewTextHandler(io.Discard, nil)))
	os.Exit(m.Run())
}

func equal[T any](t *testing.T, got, want T) {
	t.Helper()
	if !reflect.DeepEqual(got, want) {
		t.Fatalf("got %+v, want %+v", got, want)
	}
}

func done(number int32) wire.TurnEvent {
	return wire.TurnEvent{Type: eventDone, Number: &number, Value: fmt.Sprint(number)}
}

func failed(number int32, key, kind string) wire.TurnEvent {
	failure := &wire.CodeError{Type: kind, Message: "no", Permanent: kind == typeRejected}
	return wire.TurnEvent{Type: eventFailed, Number: &number, ID: key, Error: failure}
}

func update(name, id string) wire.TurnEvent {
	return wire.TurnEvent{Type: eventUpdate, Name: name, ID: id, Value: "1"}
}

func typesOf(result wire.TurnResult) (types []string) {
	for _, one := range result.Commands {
		types = append(types, one.Type)
	}
	return types
}

type driver struct {
	turns
	// Without isCached, each turn gets a new instance, which replays the history.
	isCached bool
	history  []wire.WorkflowTurn
	after    string
	// inbox has the events of a turn that has paused the instance. They come again with the next.
	inbox []wire.TurnEvent
	// numbers has the instance's own numbers, while tests count commands from 1. They may differ, since
	// a replay does not see that of the reply to an unhandled update.
	numbers []int32
}

func newDriver(t *testing.T, isCached bool, run func(*Context) (any, error)) *driver {
	tested := New(startEvent.Name, func(ctx *Context, _ None) (any, error) { return run(ctx) })
	d := &driver{isCached: isCached}
	d.workflows = map[string]*workflowDefinition{startEvent.Name: tested.definition}
	d.cache, d.cacheSize, d.blockTimeout = map[string]*list.Element{}, 1, defaultBlockTimeout
	t.Cleanup(func() {
		for d.byAge.Len() > 0 {
			d.evict()
		}
	})
	return d
}

func (d *driver) item() wire.TurnItem {
	item := wire.TurnItem{Token: fmt.Sprint(len(d.history)), Instance: "id", Run: "run", After: d.after}
	if d.after == "" {
		item.History = d.history
	}
	return item
}

func (d *driver) query(name string) wire.TurnResult {
	item := d.item()
	item.Query = &wire.WorkflowQuery{Name: name}
	return d.run(item, defaultMaxBytes)
}

func (d *driver) turn(events ...wire.TurnEvent) wire.TurnResult {
	for _, event := range events {
		if event.Number != nil {
			event.Number = &d.numbers[*event.Number-1]
		}
		d.inbox = append(d.inbox, event)
	}
	item := d.item()
	item.Next = &wire.WorkflowTurn{Time: uint64(turnMillis * (len(d.history) + 1)), Events: d.inbox}
	result := d.run(item, defaultMaxBytes)
	d.after = ""
	if result.Outcome == outcomeRaised || result.Outcome == outcomeDiverged {
		return result
	}
	if d.isCached && result.Outcome == outcomeWaiting {
		d.after = item.Token
	}
	d.store(*item.Next, result.Commands)
	for position, number := range result.Withdrawn {
		result.Withdrawn[position] = d.countOf(number)
	}
	return result
}

// countOf searches from the end, since the number of a reply to an unhandled update may be used again.
func (d *driver) countOf(number int32) int32 {
	count := len(d.numbers)
	for d.numbers[count-1] != number {
		count--
	}
	return int32(count)
}

func (d *driver) store(turn wire.WorkflowTurn, commands []wire.TurnCommand) {
	d.history, d.inbox = append(d.history, turn), nil
	last := &d.history[len(d.history)-1]
	for position, stored := range commands {
		d.numbers = append(d.numbers, stored.Number)
		commands[position].Number = int32(len(d.numbers))
		if stored.Type == commandStep || stored.Type == commandChild {
			stored.ID = cmp.Or(stored.ID, fmt.Sprint("key-", len(d.numbers)))
		}
		if stored.Error == nil || stored.Error.Type != typeUnhandled {
			last.Commands = append(last.Commands, stored)
			continue
		}
		for at, earlier := range d.history {
			d.history[at].Events = slices.DeleteFunc(slices.Clone(earlier.Events), func(event wire.TurnEvent) bool { return event.ID == stored.Name })
		}
	}
}
