// The errors of workflows and steps, and how the runtime is told of them.

package workflow

import (
	"errors"
	"fmt"
	"runtime/debug"
	"strings"
	"sync/atomic"

	"outrigger.dev/outrigger.git/clients/go/internal/bridge"
	"outrigger.dev/outrigger.git/clients/go/internal/wire"
)

const (
	maxMessageRunes = 4000
	maxStackRunes   = 8000
)

// For errors.Is.
var (
	// ErrCancelled is returned by every pending wait, once, when the instance is cancelled or undone.
	// The losers of a [Race] get it too.
	//
	// Return it. Code that starts more work instead must have tested for it with errors.Is, or be in
	// [Context.Cleanup]. Otherwise the error counts as ignored, and the instance pauses.
	ErrCancelled = errors.New("the wait was cancelled")
	// ErrStepCancelled is why the context of a step is done: nothing waits for this attempt any longer.
	ErrStepCancelled = errors.New("the workflow no longer waits for this attempt")
	// ErrInvalidValue means that a value cannot be written as JSON, is too large, or does not fit its type.
	ErrInvalidValue = errors.New("invalid value")
	// ErrFailed means that an instance was cancelled or terminated, or has failed with an error.
	ErrFailed = errors.New("workflow failed")
)

// StepError says that a step has used up its attempts, or that a child workflow has failed.
// A workflow that returns it pauses until it is retried or cancelled.
type StepError struct {
	// Cause is the type of the last error, such as "ActivityTimeout".
	Cause string
	// Message is the text of the last error.
	Message string

	title, place string
}

// Error names the step, and the line that has started it.
func (e *StepError) Error() string {
	return fmt.Sprintf("%s has failed with %s: %s (at %s)", e.title, e.Cause, e.Message, e.place)
}

// cancellation is the ErrCancelled of one coroutine. It notices whether the code has tested for it.
type cancellation struct {
	place     string
	scheduler *scheduler
	isTested  atomic.Bool
}

func (c *cancellation) Error() string { return fmt.Sprintf("the wait at %s was cancelled", c.place) }

func (c *cancellation) Is(target error) bool {
	// A replay does not repeat the test of a query.
	if target == ErrCancelled && !c.scheduler.isAnswering.Load() {
		c.isTested.Store(true)
	}
	return target == ErrCancelled
}

// isCancellation is errors.Is for the library itself, whose test must not count as that of the code.
func isCancellation(err error) bool {
	_, isFound := errors.AsType[*cancellation](err)
	return isFound || errors.Is(err, ErrCancelled)
}

// fault is an error of the library with its type in the protocol.
type fault struct {
	kind, message, stack string
}

func (f *fault) Error() string { return f.message }

func faultf(kind, format string, arguments ...any) *fault {
	return &fault{kind: kind, message: fmt.Sprintf(format, arguments...)}
}

// faultOf describes a recovered value. Call it in the deferred function, whose stack still has the line.
func faultOf(recovered any) *fault {
	if known, ok := recovered.(*fault); ok {
		return known
	}
	if recovered == nil {
		recovered = "runtime.Goexit was called"
	}
	return &fault{typePanic, fmt.Sprintf("panic: %v (at %s)", recovered, callerPlace()), string(debug.Stack())}
}

// describe is err for the runtime, which knows a refusal by its type.
func describe(err error) *wire.CodeError {
	kind, message, stack := strings.TrimPrefix(fmt.Sprintf("%T", err), "*"), err.Error(), ""
	var known *fault
	var failed *StepError
	refusal, isFinal, isRefusal := bridge.Refusal(err)
	switch {
	case errors.As(err, &known):
		kind, stack = known.kind, known.stack
	case isRefusal && isFinal:
		kind, message = typeRejected, refusal
	case isRefusal:
		kind, message = typeTemporaryRefusal, refusal
	case errors.As(err, &failed):
		kind = typeStepFailed
	case errors.Is(err, ErrInvalidValue):
		kind = typeInvalidValue
	case errors.Is(err, ErrStepCancelled):
		kind = typeStepCancelled
	}
	return &wire.CodeError{
		Type:    kind,
		Message: fmt.Sprintf("%.*s", maxMessageRunes, message),
		Stack:   fmt.Sprintf("%.*s", maxStackRunes, stack),
	}
}
