package outrigger

import (
	"bytes"
	"cmp"
	"context"
	"io"
	"maps"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"outrigger.dev/outrigger.git/clients/go/internal/bridge"
	"outrigger.dev/outrigger.git/clients/go/internal/wire"
)

const (
	headerAPIToken       = "Dapr-Api-Token"
	headerAlreadyDone    = "Outrigger-Already-Done"
	headerCallTimeout    = "Outrigger-Timeout-Ms"
	headerFence          = "If-Fence"
	headerIdempotencyKey = "Idempotency-Key"
	headerInboxID        = "Outrigger-Inbox-Id"
	headerRequestTimeout = "Request-Timeout"
	headerSagaID         = "Outrigger-Saga-Id"
	headerTraceparent    = "Traceparent"

	contentTypeJSON = "application/json"
)

var traceHeaders = []string{headerTraceparent, "Tracestate", "Baggage"}

type request struct {
	route    wire.Route
	query    url.Values
	metadata map[string]string
	header   http.Header
	// body is sent as JSON, unless it is nil.
	body any
	// wait is how long the runtime is asked to wait. The client's timeout begins after that.
	wait time.Duration
}

type response struct {
	status int
	header http.Header
	body   []byte
}

// send makes a request. Any status but 2xx is an error.
func (c *Client) send(ctx context.Context, r request) (response, error) {
	bridge.BeforeRequest()
	outgoing, err := c.prepare(ctx, r)
	if err != nil {
		return response{}, err
	}
	ctx, cancel := c.limit(ctx, r.wait)
	defer cancel()
	incoming, err := c.transport.RoundTrip(outgoing.WithContext(ctx))
	var body []byte
	if err == nil {
		defer incoming.Body.Close()
		body, err = io.ReadAll(incoming.Body)
	}
	if err != nil {
		return response{}, errorf("no response from the runtime at %s to %s %s: %w",
			outgoing.URL.Host, outgoing.Method, outgoing.URL.Path, cmp.Or(context.Cause(ctx), err))
	}
	result := response{incoming.StatusCode, incoming.Header, body}
	if result.status < http.StatusOK || result.status >= http.StatusMultipleChoices {
		return response{}, errorOf(result)
	}
	return result, nil
}

func (c *Client) prepare(ctx context.Context, r request) (*http.Request, error) {
	var body []byte
	var err error
	if r.body != nil {
		if body, err = encode(r.body); err != nil {
			return nil, err
		}
	}
	query := url.Values{}
	maps.Copy(query, r.query)
	for name, value := range r.metadata {
		query.Set("metadata."+name, value)
	}
	target := c.config.Endpoint + r.route.Path + wire.Query(query)
	outgoing, err := http.NewRequest(r.route.Method, target, bytes.NewReader(body))
	if err != nil {
		return nil, errorf("invalid request: %w", err)
	}
	if body != nil {
		outgoing.Header.Set("Content-Type", contentTypeJSON)
	}
	if c.config.APIToken != "" {
		outgoing.Header.Set(headerAPIToken, c.config.APIToken)
	}
	if served := RequestFrom(ctx); served != nil {
		for _, name := range traceHeaders {
			outgoing.Header[name] = served.Header[name]
		}
	}
	if trace, ok := ctx.Value(bridge.TraceKey{}).(string); ok {
		outgoing.Header.Set(headerTraceparent, trace)
	}
	if deadline, ok := ctx.Deadline(); ok {
		// Calls read the first header, and the runtime's own routes read the second.
		left := max(time.Until(deadline), time.Millisecond)
		outgoing.Header.Set(headerCallTimeout, strconv.FormatInt(left.Milliseconds(), 10))
		outgoing.Header.Set(headerRequestTimeout, seconds(left))
	}
	maps.Copy(outgoing.Header, r.header)
	return outgoing, nil
}

// limit gives a context a deadline if it has none.
func (c *Client) limit(ctx context.Context, wait time.Duration) (context.Context, context.CancelFunc) {
	if _, ok := ctx.Deadline(); ok {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, wait+c.config.Timeout)
}

// bodyOf decodes the result of send.
func bodyOf[T any](response response, err error) (value T, _ error) {
	if err != nil {
		return value, err
	}
	return decode[T](response.body, "the response")
}
