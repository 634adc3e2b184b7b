// Runs the steps of a worker.

package workflow

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"outrigger.dev/outrigger.git/clients/go/internal/bridge"
	"outrigger.dev/outrigger.git/clients/go/internal/wire"
	"outrigger.dev/outrigger.git/clients/go/outrigger"
)

// A step's heartbeats are sent this often, or several times within its heartbeat timeout.
const (
	heartbeatInterval    = 5 * time.Second
	heartbeatsPerTimeout = 4
)

type attemptID struct {
	key    string
	number int32
}

type steps struct {
	definitions map[string]*stepDefinition
	client      *outrigger.Client
	respond     func(wire.StepResult)

	mutex    sync.Mutex
	ended    *sync.Cond
	attempts map[attemptID]*Attempt
}

func newSteps(definitions map[string]*stepDefinition, client *outrigger.Client, respond func(wire.StepResult)) *steps {
	s := &steps{definitions: definitions, client: client, respond: respond, attempts: map[attemptID]*Attempt{}}
	s.ended = sync.NewCond(&s.mutex)
	return s
}

func (s *steps) start(item wire.StepItem, maxBytes int) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	// After a lost connection, the runtime asks again for the attempts that still run here.
	if running := s.attempts[attemptID{item.Key, item.Number}]; running != nil {
		running.mutex.Lock()
		defer running.mutex.Unlock()
		running.item = item
		return
	}
	s.launch(item, maxBytes)
}

// launch needs the mutex.
func (s *steps) launch(item wire.StepItem, maxBytes int) {
	ctx, cancel := context.WithCancelCause(context.Background())
	attempt := &Attempt{
		Key: item.Key, WorkflowID: item.Instance,
		client: s.client, runtime: bridge.RuntimeOf(s.client), maxBytes: maxBytes,
		cancel: cancel, beaten: make(chan struct{}, 1), item: item,
	}
	s.attempts[attemptID{item.Key, item.Number}] = attempt
	if item.Traceparent != "" {
		ctx = context.WithValue(ctx, bridge.TraceKey{}, item.Traceparent)
	}
	go func() {
		var result wire.StepResult
		hasReturned := false
		defer func() {
			if recovered := recover(); !hasReturned {
				result.Error = describe(faultOf(recovered))
			}
			cancel(nil)
			s.end(item, attempt, result)
		}()
		value, err := s.run(context.WithValue(ctx, attemptKey{}, attempt), item, attempt)
		if errors.Is(err, context.Canceled) && ctx.Err() != nil {
			err = context.Cause(ctx)
		}
		if err == nil {
			result.Value = value
		} else {
			result.Error = describe(err)
		}
		hasReturned = true
	}()
}

func (s *steps) run(ctx context.Context, item wire.StepItem, attempt *Attempt) (string, error) {
	step := s.definitions[item.Name]
	if step == nil {
		// The runtime then gives the step to another worker.
		return "", faultf(typeNotRegistered, "no step is called %s", item.Name)
	}
	interval := heartbeatInterval
	if step.heartbeatTimeout > 0 {
		interval = min(interval, step.heartbeatTimeout/heartbeatsPerTimeout)
		if err := attempt.fetchProgress(ctx); err != nil {
			return "", err
		}
	}
	beating, stop := context.WithCancel(ctx)
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		attempt.sendHeartbeats(beating, interval)
	}()
	defer func() {
		stop()
		<-stopped
	}()
	return step.run(ctx, attempt, item.Input)
}

func (s *steps) end(item wire.StepItem, attempt *Attempt, result wire.StepResult) {
	if failure := result.Error; failure != nil {
		if failure.Type != typeRejected && failure.Type != typeStepCancelled && failure.Type != typeNotRegistered {
			slog.Warn("outrigger: a step has failed", "step", item.Name, "workflow_id", item.Instance, "error", failure.Message)
		}
		// The next attempt goes on from here.
		if len(attempt.beaten) > 0 {
			attempt.sendHeartbeat(context.Background())
		}
	}
	s.mutex.Lock()
	defer s.mutex.Unlock()
	attempt.mutex.Lock()
	defer attempt.mutex.Unlock()
	if result.Error != nil && attempt.cancelledToken != "" && attempt.cancelledToken != attempt.item.Token {
		// The runtime wants the attempt after all, but a context that is done stays so.
		s.launch(attempt.item, attempt.maxBytes)
		return
	}
	delete(s.attempts, attemptID{item.Key, item.Number})
	result.Token = attempt.item.Token
	s.respond(result)
	s.ended.Broadcast()
}

// finish returns when no step runs.
func (s *steps) finish() {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	for len(s.attempts) > 0 {
		s.ended.Wait()
	}
}
