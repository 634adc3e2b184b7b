// Starts the workflows of an app, and talks to their instances, from outside a workflow.

package workflow

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"time"
	"unicode/utf8"

	"outrigger.dev/outrigger.git/clients/go/internal/bridge"
	"outrigger.dev/outrigger.git/clients/go/internal/exactjson"
	"outrigger.dev/outrigger.git/clients/go/internal/wire"
	"outrigger.dev/outrigger.git/clients/go/outrigger"
)

const (
	component = "dapr"
	// A longer wait is made of several requests.
	pollTimeout = 30 * time.Second

	stateCompleted  = "COMPLETED"
	propertyStatus  = "dapr.workflow.custom_status"
	propertyFailure = "dapr.workflow.failure.error_message"

	parameterApp      = "appID"
	parameterInstance = "instanceID"
	parameterRequest  = "requestID"
	parameterReuse    = "reuseId"
)

// StartOption changes how an instance is started.
type StartOption func(url.Values)

// WithID gives the instance an id. If an instance has it, you get that one, whatever its input, so a retry is safe.
func WithID(id string) StartOption {
	return func(query url.Values) {
		query.Set(parameterInstance, id)
		query.Set(parameterReuse, "false")
	}
}

// WithReusedID is [WithID], except that an instance that has ended is replaced.
func WithReusedID(id string) StartOption {
	return func(query url.Values) {
		query.Set(parameterInstance, id)
		query.Set(parameterReuse, "true")
	}
}

// WithTag gives the instance a tag, which operators can search for.
func WithTag(name, value string) StartOption {
	return func(query url.Values) { query.Set("tag."+name, value) }
}

// RequestOption changes how a signal or an update is sent.
type RequestOption func(url.Values)

// WithRequestID has a signal or an update taken once, however often you send it.
func WithRequestID(id string) RequestOption {
	return func(query url.Values) { query.Set(parameterRequest, id) }
}

// Handle is an instance of a workflow whose result is an Out.
type Handle[Out any] struct {
	// ID is the id of the instance.
	ID string
	// IsNew says whether it was Start that has made the instance just now.
	IsNew bool

	runtime  bridge.Runtime
	workflow *workflowDefinition
}

// AnyHandle is a [Handle] of any type.
type AnyHandle interface {
	untyped() Handle[None]
}

func (h Handle[Out]) untyped() Handle[None] { return Handle[None](h) }

// Status describes an instance.
type Status struct {
	// Name is that of its workflow.
	Name string
	// State is "PENDING", "RUNNING", "SUSPENDED", "STALLED", "COMPLETED", "FAILED" or "TERMINATED".
	State string
	// Custom is the JSON of the last [Context.SetStatus], or null.
	Custom json.RawMessage
	// Reason is set if it has failed.
	Reason string
}

// Handle returns the instance with an id. This makes no request.
func (w *Workflow[In, Out]) Handle(client *outrigger.Client, id string) Handle[Out] {
	return Handle[Out]{ID: id, runtime: bridge.RuntimeOf(client), workflow: w.definition}
}

// Start starts an instance, and returns once it is stored. It fails with outrigger.ErrConflict if the
// id belongs to another workflow.
func (w *Workflow[In, Out]) Start(ctx context.Context, client *outrigger.Client, input In, options ...StartOption) (Handle[Out], error) {
	d, query := w.definition, queryOf(options)
	handle := w.Handle(client, query.Get(parameterInstance))
	text, err := dump(input, "the input of "+d.title(), noLimit)
	if err != nil {
		return handle, err
	}
	started, err := decoded[wire.StartedWorkflow](d.send(ctx, handle.runtime, wire.StartWorkflow(component, d.name), query, json.RawMessage(text)))
	if err == nil {
		handle.ID, handle.IsNew = started.InstanceID, true
	} else if handle.ID != "" && statusOf(err) == http.StatusConflict {
		var existing Status
		if existing, err = handle.Status(ctx); err == nil && existing.Name != d.name {
			err = fmt.Errorf("%w: the id %q belongs to an instance of %s", outrigger.ErrConflict, handle.ID, existing.Name)
		}
	}
	return handle, err
}

// SignalWithStart sends a signal to the instance with an id, and starts that if it is absent or has ended.
func SignalWithStart[In, Out, T any](ctx context.Context, client *outrigger.Client, w *Workflow[In, Out], id string, input In, signal Signal[T], data T) (Handle[Out], error) {
	d, handle := w.definition, w.Handle(client, id)
	inputText, inputErr := dump(input, "the input of "+d.title(), noLimit)
	dataText, dataErr := dump(data, "the data of the signal "+signal.name, noLimit)
	if err := cmp.Or(inputErr, dataErr); err != nil {
		return handle, err
	}
	body := wire.SignalWithStartWorkflowBody{Event: signal.name, Data: json.RawMessage(dataText), Input: json.RawMessage(inputText)}
	_, err := d.send(ctx, handle.runtime, wire.SignalWithStartWorkflow(component, d.name), url.Values{parameterInstance: {id}}, body)
	return handle, err
}

// Result waits for the end, or until ctx is done; the instance then runs on. Its error is the workflow's
// outrigger.Reject, or [ErrFailed].
func (h Handle[Out]) Result(ctx context.Context) (zero Out, _ error) {
	for {
		poll, cancel := context.WithTimeout(ctx, pollTimeout)
		end, err := decoded[*wire.WorkflowResult](h.send(poll, wire.GetWorkflowResult(component, h.ID), nil, nil))
		cancel()
		switch {
		case end == nil && ctx.Err() != nil:
			return zero, fmt.Errorf("the workflow %q has not ended yet: %w", h.ID, context.Cause(ctx))
		case err != nil && !errors.Is(err, context.DeadlineExceeded):
			return zero, err
		case end == nil:
		case end.Rejected:
			return zero, outrigger.Reject(end.Error)
		case end.RuntimeStatus != stateCompleted:
			return zero, fmt.Errorf("%w: %q is %s: %s", ErrFailed, h.ID, end.RuntimeStatus, cmp.Or(end.Error, end.Output, "no reason was given"))
		default:
			return load[Out](end.Output, "the result of "+h.workflow.title())
		}
	}
}

// Cancel asks the instance to undo its work and to end. It does not wait for that.
func (h Handle[Out]) Cancel(ctx context.Context) error {
	_, err := h.send(ctx, wire.CancelWorkflow(component, h.ID), nil, nil)
	return err
}

// Terminate ends the instance and its children at once. No more of their code runs.
func (h Handle[Out]) Terminate(ctx context.Context) error {
	_, err := h.send(ctx, wire.TerminateWorkflow(component, h.ID), nil, nil)
	return err
}

// Status returns the instance as it is now.
func (h Handle[Out]) Status(ctx context.Context) (Status, error) {
	found, err := decoded[wire.WorkflowStatus](h.send(ctx, wire.GetWorkflow(component, h.ID), nil, nil))
	return Status{found.WorkflowName, found.RuntimeStatus, asJSON(found.Properties[propertyStatus]), found.Properties[propertyFailure]}, err
}

// Send sends the signal, and returns once it is stored. It fails with outrigger.ErrWorkflowEnded if it is too late.
func (s Signal[T]) Send(ctx context.Context, to AnyHandle, data T, options ...RequestOption) error {
	_, err := ask[None](ctx, to, wire.SignalWorkflow, "the signal ", s.name, data, options)
	return err
}

// Ask asks an instance, which may have ended.
func (q Query[In, Out]) Ask(ctx context.Context, of AnyHandle, input In) (Out, error) {
	return ask[Out](ctx, of, wire.QueryWorkflow, "the query ", q.name, input, nil)
}

// Send returns the handler's answer once it is stored, its outrigger.Reject, or outrigger.ErrWorkflowEnded.
//
// After any other error, the update may still happen. Repeat it with the same [WithRequestID]: it is
// then applied once, and you get its answer.
func (u Update[In, Out]) Send(ctx context.Context, to AnyHandle, input In, options ...RequestOption) (Out, error) {
	return ask[Out](ctx, to, wire.UpdateWorkflow, "the update ", u.name, input, options)
}

func ask[Out any](ctx context.Context, to AnyHandle, route func(component, id, name string) wire.Route, noun, name string, input any, options []RequestOption) (zero Out, _ error) {
	text, err := dump(input, "the input of "+noun+name, noLimit)
	if err != nil {
		return zero, err
	}
	h := to.untyped()
	answer, err := h.send(ctx, route(component, h.ID, name), queryOf(options), json.RawMessage(text))
	if err != nil {
		return zero, err
	}
	return load[Out](string(answer), "the answer to "+noun+name)
}

func (h Handle[Out]) send(ctx context.Context, route wire.Route, query url.Values, body any) ([]byte, error) {
	if err := checkID(h.ID); err != nil {
		return nil, err
	}
	return h.workflow.send(ctx, h.runtime, route, query, body)
}

func (d *workflowDefinition) send(ctx context.Context, runtime bridge.Runtime, route wire.Route, query url.Values, body any) ([]byte, error) {
	for _, name := range []string{parameterInstance, parameterRequest} {
		if err := checkID(query.Get(name)); err != nil && query.Has(name) {
			return nil, err
		}
	}
	if query == nil {
		query = url.Values{}
	}
	if d.app != "" {
		query.Set(parameterApp, d.app)
	}
	return runtime.Send(ctx, route, query, body)
}

// checkID refuses an id that the runtime would take for none, so that a retry would not be safe.
func checkID(id string) error {
	if id == "" || !utf8.ValidString(id) {
		return fmt.Errorf("%w: an id must be UTF-8 and not empty, but is %q", ErrInvalidValue, id)
	}
	return nil
}

func queryOf[Option ~func(url.Values)](options []Option) url.Values {
	query := url.Values{}
	for _, apply := range options {
		apply(query)
	}
	return query
}

func decoded[T any](body []byte, err error) (zero T, _ error) {
	if err != nil {
		return zero, err
	}
	return exactjson.Decode[T](body)
}
