// Calls the code of an instance (its function, handlers and compensations), and judges how that ends.

package workflow

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"outrigger.dev/outrigger.git/clients/go/internal/bridge"
	"outrigger.dev/outrigger.git/clients/go/internal/wire"
)

func (in *instance) runMain(input string) {
	ctx := &Context{instance: in, patches: map[string]bool{}}
	output, err := in.workflow.run(ctx, input)
	next, isContinued := errors.AsType[*continuation](err)
	refusal, _, isRefusal := bridge.Refusal(err)
	switch {
	case (err == nil || isContinued) && in.isCancelled && in.main.ignoresCancellation():
		// Its result would rest on a wait that has not happened.
		ctx.Log().Warn("outrigger: a workflow has ignored an error, and is undone", "error", in.main.cancelled.Error())
		in.conclude(ending{outcome: outcomeCancelled})
	case err == nil:
		in.conclude(ending{outcome: outcomeReturned, value: output})
	case isContinued:
		in.conclude(ending{outcome: outcomeContinued, value: next.input})
	case isRefusal:
		in.conclude(ending{outcome: outcomeRejected, refusal: &wire.CodeError{Type: typeRejected, Message: refusal}})
	case isCancellation(err) && in.isCancelled:
		in.conclude(ending{outcome: outcomeCancelled})
	default:
		described := describe(err)
		if described.Type != typeStepFailed {
			described.Message += fmt.Sprintf(" (from the workflow at %s)", in.workflow.place)
		}
		in.fail(&fault{described.Type, described.Message, described.Stack})
	}
}

func (in *instance) runUpdate(name string, call func() (any, error), reply *command) {
	answer, err := call()
	refusal, _, isRefusal := bridge.Refusal(err)
	switch {
	case isRefusal:
		reply.message.Error = &wire.CodeError{Type: typeRejected, Message: refusal}
	case isCancellation(err) || err == nil && in.updating.ignoresCancellation():
		reply.message.Error = &wire.CodeError{Type: typeRejected, Message: "the workflow is being undone"}
	default:
		if err == nil {
			reply.message.Input, err = dump(answer, "the answer to "+name, in.maxBytes)
		}
		if err != nil {
			in.fail(fmt.Errorf("%w (from %s)", err, reply.place))
			return
		}
	}
	in.journal.add(reply)
}

func (in *instance) undo() {
	for len(in.compensations) > 0 {
		last := len(in.compensations) - 1
		start := in.compensations[last]
		in.compensations = in.compensations[:last]
		if err := in.await(&start().promise); err != nil {
			// A refusal too: the work is not undone, so somebody has to look at it.
			in.fail(faultf(typeCompensationFailed, "%s", describe(err).Message))
			return
		}
	}
	in.ending = in.outcome
}

func (in *instance) answer(query wire.WorkflowQuery, maxBytes int) (result wire.TurnResult) {
	in.isAnswering.Store(true)
	defer in.isAnswering.Store(false)
	defer func() {
		if recovered := recover(); recovered != nil {
			result = raised(faultOf(recovered))
		}
	}()
	call, err := prepare(in.queries, "query", query.Name, query.Input)
	if err != nil {
		return raised(err)
	}
	answer, err := call()
	if err != nil {
		return raised(err)
	}
	value, err := dump(answer, "the answer to "+query.Name, maxBytes)
	if err != nil {
		return raised(err)
	}
	return wire.TurnResult{Outcome: outcomeReturned, Value: value}
}

// prepare returns the call of a handler, or the error for a request that no handler can take.
func prepare(handlers map[string]handler, noun, name, input string) (func() (any, error), error) {
	found, ok := handlers[name]
	if !ok {
		known := strings.Join(slices.Sorted(maps.Keys(handlers)), ", ")
		return nil, faultf(typeUnhandled, "the workflow has no handler for the %s %s; it has: [%s]", noun, name, known)
	}
	call, err := found(input)
	if err != nil {
		return nil, faultf(typeUnhandled, "%v", err)
	}
	return call, nil
}
