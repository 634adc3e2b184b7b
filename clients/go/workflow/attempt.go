// What the code of a step can find out and report while it runs.

package workflow

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"outrigger.dev/outrigger.git/clients/go/internal/bridge"
	"outrigger.dev/outrigger.git/clients/go/internal/exactjson"
	"outrigger.dev/outrigger.git/clients/go/internal/wire"
	"outrigger.dev/outrigger.git/clients/go/outrigger"
)

// Attempt is one attempt of a step. It is safe for concurrent use.
type Attempt struct {
	// Key is an idempotency key, which is the same for all attempts of this step.
	Key string
	// WorkflowID is the id of the instance that the step is of.
	WorkflowID string

	client   *outrigger.Client
	runtime  bridge.Runtime
	maxBytes int
	cancel   context.CancelCauseFunc
	// beaten has an element while a heartbeat is to be sent.
	beaten chan struct{}

	mutex sync.Mutex
	// item is replaced when the runtime asks for the attempt again.
	item     wire.StepItem
	progress string
	// cancelledToken is the token under which the runtime has given the attempt up.
	cancelledToken string
}

type attemptKey struct{}

// AttemptFrom returns the attempt of the step that has this context, or nil outside a step.
func AttemptFrom(ctx context.Context) *Attempt {
	attempt, _ := ctx.Value(attemptKey{}).(*Attempt)
	return attempt
}

// Heartbeat shows that the step is alive, and keeps a progress other than nil for its next attempt.
// It does not wait, so call it as often as you like.
//
// Through heartbeats a step learns that its attempt has timed out, or that its workflow has been
// cancelled. Its context is then done, and Heartbeat returns [ErrStepCancelled].
func (a *Attempt) Heartbeat(progress any) error {
	text, err := dump(progress, "the progress", a.maxBytes)
	a.mutex.Lock()
	defer a.mutex.Unlock()
	if a.cancelledToken != "" {
		return ErrStepCancelled
	}
	if err != nil {
		return err
	}
	if progress != nil {
		a.progress = text
	}
	a.markBeaten()
	return nil
}

// Progress returns the last progress of an earlier attempt, if the step has a heartbeat timeout.
// The last moments before a crash may be missing from it.
func Progress[T any](attempt *Attempt) (progress T, isFound bool, err error) {
	text := attempt.heartbeat().Progress
	if text == "" {
		return progress, false, nil
	}
	progress, err = load[T](text, "the progress")
	return progress, err == nil, err
}

func (a *Attempt) markBeaten() {
	select {
	case a.beaten <- struct{}{}:
	default:
	}
}

func (a *Attempt) token() string { return a.heartbeat().Token }

func (a *Attempt) heartbeat() wire.HeartbeatStepBody {
	a.mutex.Lock()
	defer a.mutex.Unlock()
	return wire.HeartbeatStepBody{Token: a.item.Token, Key: a.Key, Progress: a.progress}
}

func (a *Attempt) pulse(ctx context.Context, heartbeat wire.HeartbeatStepBody) (wire.StepPulse, error) {
	body, err := a.runtime.Send(ctx, wire.HeartbeatStep(), nil, heartbeat)
	if err != nil {
		return wire.StepPulse{}, err
	}
	return exactjson.Decode[wire.StepPulse](body)
}

func (a *Attempt) fetchProgress(ctx context.Context) error {
	pulse, err := a.pulse(ctx, a.heartbeat())
	a.mutex.Lock()
	defer a.mutex.Unlock()
	a.progress = pulse.Progress
	return err
}

// sendHeartbeats sends at most one in each interval, until ctx is done.
func (a *Attempt) sendHeartbeats(ctx context.Context, interval time.Duration) {
	for ctx.Err() == nil {
		select {
		case <-ctx.Done():
		case <-a.beaten:
			a.sendHeartbeat(ctx)
			pause(ctx, interval)
		}
	}
}

func (a *Attempt) sendHeartbeat(ctx context.Context) {
	heartbeat := a.heartbeat()
	pulse, err := a.pulse(ctx, heartbeat)
	if err != nil {
		if ctx.Err() == nil {
			slog.Warn("outrigger: a heartbeat of a step is lost", "workflow_id", a.WorkflowID, "error", err)
		}
		a.markBeaten()
		return
	}
	a.mutex.Lock()
	defer a.mutex.Unlock()
	if pulse.Cancelled && heartbeat.Token == a.item.Token {
		a.cancelledToken = heartbeat.Token
		a.cancel(ErrStepCancelled)
	}
}
