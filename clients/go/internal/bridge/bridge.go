// Package bridge gives the package workflow the parts of a client that are not public.
package bridge

import (
	"context"
	"encoding/json"
	"io"
	"net/url"

	"outrigger.dev/outrigger.git/clients/go/internal/wire"
)

// Runtime is the runtime of one client. A body is sent as JSON, unless it is nil.
type Runtime interface {
	// Send returns the body of a response with a 2xx status.
	Send(ctx context.Context, route wire.Route, query url.Values, body any) ([]byte, error)
	// Open is Send for a response that does not end. It has no timeout.
	Open(ctx context.Context, route wire.Route, body any) (io.ReadCloser, error)
	// TransactStep commits the step with this key once. The argument of run is an *outrigger.Tx.
	TransactStep(ctx context.Context, key string, token func() string, run func(tx any) (json.RawMessage, error)) (json.RawMessage, error)
}

// These are set while the packages are initialized.
var (
	// RuntimeOf takes an *outrigger.Client.
	RuntimeOf func(client any) Runtime
	// Refusal returns the business refusal that err stands for, if any.
	Refusal func(err error) (message string, isFinal, found bool)
	// BeforeRequest stops the code of a workflow that makes a request.
	BeforeRequest = func() {}
)

// TraceKey is the key under which the context of a step has its traceparent.
type TraceKey struct{}
