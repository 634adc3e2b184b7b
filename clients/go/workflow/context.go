// What the code of a workflow can do, apart from steps, children and messages.

package workflow

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"time"

	"outrigger.dev/outrigger.git/clients/go/internal/wire"
)

// Context is the first argument of a workflow. All that it gives is the same in every replay.
//
// It is no context.Context, so that I/O does not compile with it. Use it only in its workflow and in
// the coroutines of [Go]. Any other goroutine that uses it is ended.
type Context struct {
	instance      *instance
	patches       map[string]bool
	random        *rand.Rand
	awaitsUpdates bool
}

// ID returns the id of the instance.
func (c *Context) ID() string { return c.instance.id }

// Now returns when the event has arrived that the code is handling, in UTC.
func (c *Context) Now() time.Time {
	c.instance.enter()
	return c.instance.now
}

// Random returns a source of random numbers, which are not secret.
func (c *Context) Random() *rand.Rand {
	c.instance.enterToChange()
	if c.random == nil {
		c.random = rand.New(guardedSource{rand.NewChaCha8(sha256.Sum256([]byte(c.instance.run))), c.instance})
	}
	return c.random
}

// guardedSource checks each draw, since the code may keep its source where a query reaches it.
type guardedSource struct {
	source   rand.Source
	instance *instance
}

func (s guardedSource) Uint64() uint64 {
	s.instance.enterToChange()
	return s.source.Uint64()
}

// UUID returns a new id.
func (c *Context) UUID() string {
	random := c.Random()
	id := binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, random.Uint64()), random.Uint64())
	id[6], id[8] = id[6]&0x0f|0x40, id[8]&0x3f|0x80 // the version 4 and its variant
	return fmt.Sprintf("%x-%x-%x-%x-%x", id[:4], id[4:6], id[6:8], id[8:10], id[10:])
}

// Sleep waits for a duration.
func (c *Context) Sleep(duration time.Duration) error {
	return c.SleepUntil(c.Now().Add(duration))
}

// SleepUntil waits until a time.
func (c *Context) SleepUntil(at time.Time) error {
	_, err := c.timer(at).Get(c)
	return err
}

// After starts a timer, as for a [Race].
func (c *Context) After(duration time.Duration) *Future[None] {
	return c.timer(c.Now().Add(duration))
}

func (c *Context) timer(at time.Time) *Future[None] {
	future := &Future[None]{}
	message := wire.TurnCommand{Type: commandSleep, At: millis(at)}
	c.instance.setTimer(&future.promise, message, c.instance.enterToStart())
	return future
}

// setTimer settles a promise when a timer fires, and withdraws the timer if that is settled first.
func (in *instance) setTimer(p *promise, message wire.TurnCommand, place string) {
	timer := in.journal.add(&command{
		message:     message,
		place:       place,
		onOutcome:   func(wire.TurnEvent) { p.settle(nil) },
		onInterrupt: p.cancel,
	})
	// The signal itself shows the runtime that a wait without a timeout is over.
	p.then(func() { in.journal.withdraw(timer, message.At != nil || p.err != nil) })
}

func millis(at time.Time) *uint64 {
	count := uint64(max(at.Round(time.Millisecond).UnixMilli(), 0))
	return &count
}

// Until waits until a condition holds, as after an update. The condition only reads.
func (c *Context) Until(condition func() bool) error {
	_, err := c.until(condition, nil)
	return err
}

// UntilWithin is [Context.Until] with a timeout, at which it returns false.
func (c *Context) UntilWithin(timeout time.Duration, condition func() bool) (bool, error) {
	return c.until(condition, millis(c.Now().Add(timeout)))
}

func (c *Context) until(condition func() bool, at *uint64) (bool, error) {
	in, wait := c.instance, &promise{}
	place := in.enterToStart()
	holds := condition()
	if holds {
		return true, nil
	}
	if at != nil {
		in.setTimer(wait, wire.TurnCommand{Type: commandSleep, At: at}, place)
	}
	in.waitFor(wait, func() bool {
		holds = condition()
		return holds
	})
	err := in.await(wait)
	return holds, err
}

// UpdatesDone waits until no handler of an update is at work, and so may still change the state.
func (c *Context) UpdatesDone() error {
	c.instance.enterToChange()
	c.awaitsUpdates = true
	return c.Until(func() bool { return !c.instance.isHandlingUpdate() })
}

// Cleanup runs a function that may start steps and wait even after [ErrCancelled]. Defer it.
func (c *Context) Cleanup(run func()) {
	current := c.instance.enterToChange()
	current.cleanups++
	defer func() { current.cleanups-- }()
	run()
}

// continuation is the error with which a workflow continues as new.
type continuation struct{ input, place string }

func (c *continuation) Error() string {
	return fmt.Sprintf("only the workflow itself may return the ContinueAsNew at %s", c.place)
}

// ContinueAsNew gives the error that a workflow returns to start again with this input, an empty
// history, and no compensations. The new run gets the signals and updates that this one has not taken.
func (c *Context) ContinueAsNew(input any) error {
	in := c.instance
	in.enterToChange()
	place := callerPlace()
	// Also if no handler is at work just now, so that the first test finds the mistake.
	if in.isHandlingUpdate() || len(in.updates) > 0 && !c.awaitsUpdates {
		in.stop(faultf(typeMisuse, "%s must call ctx.UpdatesDone first, or the input may miss an update", place))
	}
	if !in.workflow.takes(input) {
		in.stop(faultf(typeMisuse, "%s gives a %T, which is not the input of the workflow %s", place, input, in.workflow.name))
	}
	return &continuation{in.mustDump(input, "the input of the next run"), place}
}

// Patched is true, unless older code has taken this instance past this point. Put new steps under it.
func (c *Context) Patched(name string) bool {
	in := c.instance
	in.enter()
	if _, isKnown := c.patches[name]; !isKnown {
		in.enterToChange()
		c.patches[name] = in.isLive.Load() || slices.Contains(in.turn.Patches, name)
		if in.isLive.Load() {
			in.newPatches = append(in.newPatches, name)
		}
	}
	return c.patches[name]
}

// SetStatus sets the custom status, which operators see and can search for.
func (c *Context) SetStatus(status any) {
	c.instance.enterToChange()
	c.instance.newStatus = c.instance.mustDump(status, "the status")
}

// mustDump pauses the instance for a value that cannot be stored, where a returned error would be overlooked.
func (in *instance) mustDump(value any, what string) string {
	text, err := dump(value, what, in.maxBytes)
	if err != nil {
		in.stop(faultf(typeInvalidValue, "%v (at %s)", err, callerPlace()))
	}
	return text
}

// IsReplaying is for metrics and logs. Nothing else may depend on it.
func (c *Context) IsReplaying() bool { return !c.instance.isLive.Load() }

// Log returns the default logger with the id of the instance. It is silent in a replay.
func (c *Context) Log() *slog.Logger {
	return slog.New(liveHandler{slog.Default().Handler(), c.instance}).With("workflow_id", c.ID())
}

type liveHandler struct {
	slog.Handler
	instance *instance
}

func (h liveHandler) Enabled(ctx context.Context, level slog.Level) bool {
	return h.instance.isLive.Load() && h.Handler.Enabled(ctx, level)
}

func (h liveHandler) WithAttrs(attributes []slog.Attr) slog.Handler {
	return liveHandler{h.Handler.WithAttrs(attributes), h.instance}
}

func (h liveHandler) WithGroup(name string) slog.Handler {
	return liveHandler{h.Handler.WithGroup(name), h.instance}
}
