package outrigger

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"

	"outrigger.dev/outrigger.git/clients/go/internal/wire"
)

const (
	workflowComponent = "dapr"
	propertyOutput    = "dapr.workflow.output"
	propertyFailure   = "dapr.workflow.failure.error_message"

	testHint = "on a test runtime, start it and call Finish to move the clock"
)

// SagaState says whether a saga has ended, and how.
type SagaState string

// The states of a saga. A saga that was compensated is SagaFailed.
const (
	SagaPending    SagaState = "PENDING"
	SagaRunning    SagaState = "RUNNING"
	SagaSuspended  SagaState = "SUSPENDED"
	SagaCompleted  SagaState = "COMPLETED"
	SagaFailed     SagaState = "FAILED"
	SagaTerminated SagaState = "TERMINATED"
)

// SagaStatus describes an instance of a saga.
type SagaStatus struct {
	// Name is the name of the saga's document.
	Name  string
	State SagaState
	// Output is set if the saga has completed.
	Output json.RawMessage
	// Reason is set if the saga has failed.
	Reason string
}

// Saga is an instance of a saga.
type Saga struct {
	client *Client
	id     string
}

// Saga returns the instance with an id, which need not have been started.
func (c *Client) Saga(id string) Saga {
	return Saga{c, id}
}

// Start starts the instance as the saga of this name. Starting it again changes nothing, whatever the
// input. It fails with [ErrConflict] if the id belongs to another saga or workflow.
func (s Saga) Start(ctx context.Context, name string, input any) error {
	_, err := s.send(ctx, request{route: wire.StartSaga(name), query: url.Values{"instanceID": {s.id}}, body: input})
	refused := details(err)
	if refused.Status != http.StatusConflict {
		return err
	}
	status, err := s.Status(ctx)
	if err != nil || status.Name == name {
		return err
	}
	refused.kind, refused.Message = ErrConflict, fmt.Sprintf("the id %q belongs to an instance of %q", s.id, status.Name)
	return refused
}

// Status returns the current status.
func (s Saga) Status(ctx context.Context) (SagaStatus, error) {
	found, err := bodyOf[wire.WorkflowStatus](s.send(ctx, request{route: wire.GetWorkflow(workflowComponent, s.id)}))
	status := SagaStatus{Name: found.WorkflowName, State: SagaState(found.RuntimeStatus), Reason: found.Properties[propertyFailure]}
	if output := found.Properties[propertyOutput]; output != "" {
		status.Output = json.RawMessage(output)
	}
	return status, err
}

// Signal sends data to the step that waits for the signal of this name, now or later.
func (s Saga) Signal(ctx context.Context, name string, data any) error {
	_, err := s.send(ctx, request{route: wire.RaiseEventWorkflow(workflowComponent, s.id, name), body: data})
	return err
}

// Cancel asks the saga to compensate. It fails if the saga has passed its pivot.
func (s Saga) Cancel(ctx context.Context) error {
	_, err := s.send(ctx, request{route: wire.CancelSaga(s.id)})
	return err
}

// RunSaga is [Saga.Start] followed by [WaitForSaga].
func RunSaga[T any](ctx context.Context, saga Saga, name string, input any) (output T, _ error) {
	if err := saga.Start(ctx, name, input); err != nil {
		return output, err
	}
	return WaitForSaga[T](ctx, saga)
}

// WaitForSaga returns the output of a saga when it has completed, or [ErrSagaFailed] with the reason.
// It waits until the context's deadline, or else for [Config].Timeout. The saga goes on after that.
func WaitForSaga[T any](ctx context.Context, saga Saga) (output T, _ error) {
	ctx, cancel := saga.client.limit(ctx, 0)
	defer cancel()
	var polls backoff
	for {
		status, err := saga.Status(ctx)
		if err != nil {
			return output, err
		}
		switch status.State {
		case SagaCompleted:
			return decode[T](status.Output, "the output of the saga "+saga.id)
		case SagaFailed, SagaTerminated:
			return output, &Error{kind: ErrSagaFailed, Message: cmp.Or(status.Reason, string(status.State))}
		}
		if polls.pause(ctx) != nil {
			return output, errorf("the saga %q is still %s (%s): %w", saga.id, status.State, testHint, context.Cause(ctx))
		}
	}
}

func (s Saga) send(ctx context.Context, r request) (response, error) {
	if err := checkName("the id of a saga", s.id); err != nil {
		return response{}, err
	}
	return s.client.send(ctx, r)
}
