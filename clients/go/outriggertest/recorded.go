package outriggertest

import (
	"context"
	"encoding/json"
	"net/http"
	"net/url"

	"outrigger.dev/outrigger.git/clients/go/internal/wire"
	"outrigger.dev/outrigger.git/clients/go/outrigger"
)

// Call is a request that has reached an app or a stub.
type Call struct {
	// From is an app, "test", "saga" or "runtime".
	From, Target, Method string
	// Path is decoded, and Query is not.
	Path, Query string
	// Headers has lowercase names.
	Headers map[string]string
	Body    json.RawMessage
	// Status is that of the response.
	Status int
}

// Event is an event that was published.
type Event[D any] struct {
	PubSub, Topic string
	Data          D
	// Envelope is the whole CloudEvent.
	Envelope map[string]any
}

// Calls settles, and returns the calls of a target that match a pattern as in [Runtime.Stub].
func (r *Runtime) Calls(target, pattern string) []Call {
	r.t.Helper()
	r.Settle()
	method, path := splitPattern(pattern)
	query := url.Values{"target": {target}, "method": {method}, "path": {path}}
	return ask[struct{ Calls []Call }](r, http.MethodGet, "calls"+wire.Query(query), nil).Calls
}

// Events settles, and returns the events of a topic in the order of their commits.
func Events[D any](r *Runtime, topic string) []Event[D] {
	r.t.Helper()
	r.Settle()
	query := url.Values{"topic": {topic}}
	return ask[struct{ Events []Event[D] }](r, http.MethodGet, "events"+wire.Query(query), nil).Events
}

// Stored settles, and returns the value of a key in the default store of the first app.
// An absent key has the zero value.
func Stored[T any](r *Runtime, key string) T {
	r.t.Helper()
	r.Settle()
	value, err := outrigger.Get[T](context.Background(), r.Client.State(), key)
	if err != nil {
		r.t.Fatalf("%v", err)
	}
	return value
}
