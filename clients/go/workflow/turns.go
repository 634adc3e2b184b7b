// Runs the turns of a worker one after the other, and keeps the instances that may have another.

package workflow

import (
	"container/list"
	"errors"
	"log/slog"
	"sync"
	"time"

	"outrigger.dev/outrigger.git/clients/go/internal/wire"
)

// Code that has not reached its next wait after so many looks counts as blocked. Looks are counted,
// and not seconds, so that a pause of the whole process does not count.
const blockedLooks = 5

type job struct {
	item     wire.TurnItem
	maxBytes int
}

type cached struct {
	token    string
	instance *instance
}

type turns struct {
	workflows    map[string]*workflowDefinition
	cacheSize    int
	blockTimeout time.Duration

	// cache is by the token of an instance's last turn. byAge has the least recently used first.
	cache map[string]*list.Element
	byAge list.List
	// blocked has the fault of each run whose goroutine is still stuck. Go cannot end that goroutine, so a
	// further turn would only add another.
	blocked sync.Map
}

// serve returns when the queue is closed and empty.
func (t *turns) serve(jobs *queue[job], respond func(wire.TurnResult)) {
	t.cache = map[string]*list.Element{}
	for batch := jobs.take(); batch != nil; batch = jobs.take() {
		for _, next := range batch {
			result := t.run(next.item, next.maxBytes)
			result.Token = next.item.Token
			respond(result)
		}
	}
	for t.byAge.Len() > 0 {
		t.evict()
	}
}

func (t *turns) run(item wire.TurnItem, maxBytes int) wire.TurnResult {
	if stuck, ok := t.blocked.Load([2]string{item.Instance, item.Run}); ok {
		return raised(stuck.(*fault))
	}
	in := t.find(item)
	if in == nil {
		return wire.TurnResult{Outcome: outcomeUncached}
	}
	var result wire.TurnResult
	if failure := t.supervise(in, func() { result = runTurn(in, item, maxBytes) }); failure != nil {
		slog.Error("outrigger: a workflow is paused", "workflow_id", in.id, "error", failure)
		return raised(failure)
	}
	switch {
	// An instance that has replayed further turns is no longer the one that After names.
	case item.Query != nil && item.After != "" && len(item.History) == 0:
		t.keep(item.After, in)
	case item.Next != nil && result.Outcome == outcomeWaiting:
		t.keep(item.Token, in)
	default:
		t.close(in)
	}
	return result
}

func (t *turns) find(item wire.TurnItem) *instance {
	if item.After == "" {
		return newInstance(item.Instance, item.Run, t.workflows)
	}
	element := t.cache[item.After]
	if element == nil {
		return nil
	}
	delete(t.cache, item.After)
	return t.byAge.Remove(element).(cached).instance
}

func (t *turns) keep(token string, in *instance) {
	t.cache[token] = t.byAge.PushBack(cached{token, in})
	if t.byAge.Len() > t.cacheSize {
		t.evict()
	}
}

func (t *turns) evict() {
	oldest := t.byAge.Remove(t.byAge.Front()).(cached)
	delete(t.cache, oldest.token)
	t.close(oldest.instance)
}

func (t *turns) close(in *instance) {
	if failure := t.supervise(in, in.close); failure != nil {
		slog.Error("outrigger: a workflow does not leave its worker", "workflow_id", in.id, "error", failure)
	}
}

// supervise runs the code of an instance in a goroutine that can be given up. After a fault, that
// goroutine closes the instance as soon as it can, and nothing else may touch what work writes.
func (t *turns) supervise(in *instance, work func()) (failure *fault) {
	run := [2]string{in.id, in.run}
	ended, verdict := make(chan *fault, 1), make(chan *fault, 1)
	go func() {
		defer func() {
			if <-verdict != nil {
				in.control(in.close)
				t.blocked.Delete(run)
			}
		}()
		hasReturned := false
		defer func() {
			if recovered := recover(); !hasReturned {
				ended <- faultOf(recovered)
			}
		}()
		in.control(work)
		hasReturned = true
		ended <- nil
	}()
	defer func() { verdict <- failure }()

	looks := time.NewTicker(t.blockTimeout / blockedLooks)
	defer looks.Stop()
	seen, count := in.activations.Load(), 0
	for failure == nil {
		select {
		case failure = <-ended:
			if failure == nil && len(in.strays) > 0 {
				return <-in.strays
			}
			return failure
		case failure = <-in.strays:
		case <-looks.C:
			if now := in.activations.Load(); now != seen {
				seen, count = now, 0
			} else if count++; count >= blockedLooks {
				failure = faultf(typeNotDeterministic, "%s blocks its worker: wait with the workflow's context, or use a step", placeOf(in.controller.Load()))
			}
		}
	}
	t.blocked.Store(run, failure)
	in.isClosed.Store(true)
	return failure
}

func runTurn(in *instance, item wire.TurnItem, maxBytes int) wire.TurnResult {
	err := in.replay(item.History, maxBytes)
	if err == nil && item.Query != nil {
		return in.answer(*item.Query, maxBytes)
	}
	if err == nil && item.Next != nil {
		err = in.advance(*item.Next, maxBytes)
	}
	var diverged *divergence
	switch {
	case errors.As(err, &diverged):
		slog.Error("outrigger: a workflow does not agree with its history", "workflow_id", in.id, "error", err)
		failure := describe(faultf(typeNotDeterministic, "%v", err))
		return wire.TurnResult{Outcome: outcomeDiverged, Error: failure, Number: &diverged.number}
	case err != nil:
		return wire.TurnResult{Outcome: outcomeUnknown, Error: describe(err)}
	case in.err != nil:
		slog.Error("outrigger: a workflow is paused", "workflow_id", in.id, "error", in.err)
	}
	return in.result()
}
