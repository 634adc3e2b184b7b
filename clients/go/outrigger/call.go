package outrigger

import (
	"context"
	"net/http"
	"regexp"
	"strings"

	"outrigger.dev/outrigger.git/clients/go/internal/wire"
)

// notInURL matches what a path with a query cannot contain, and each "%" with its escape, if any.
var notInURL = regexp.MustCompile(`%[[:xdigit:]]{2}|[^\w\-.~!$&'()*+,;=:@/?]`)

// notInKey matches what a header cannot hold, and "%" itself, so that different keys stay different.
var notInKey = regexp.MustCompile(`[^!-~]|["%\\]`)

// CallOption changes how a call is made.
type CallOption func(*request)

// WithMethod sets the HTTP method. The default is POST.
func WithMethod(method string) CallOption {
	return func(r *request) { r.route.Method = method }
}

// WithIdempotencyKey makes a call safe to retry, if the callee has keys switched on.
// In a transaction, take the key from [Tx.Key].
func WithIdempotencyKey(key string) CallOption {
	return WithHeader(headerIdempotencyKey, notInKey.ReplaceAllStringFunc(key, wire.Escape))
}

// WithHeader sets a header of the call.
func WithHeader(name, value string) CallOption {
	return func(r *request) { r.header.Set(name, value) }
}

// Call calls an app or an HTTP endpoint with a JSON body, or with none for nil, and decodes the
// response. If T is []byte, the response is returned as it is. Any status but 2xx is [ErrCallFailed].
//
// The path is part of a URL, and may have a query. Use url.PathEscape for the values in it.
func Call[T any](ctx context.Context, client *Client, app, path string, body any, options ...CallOption) (T, error) {
	var result T
	r := request{route: wire.InvokeService(app, ""), header: http.Header{}, body: body}
	r.route.Path += notInURL.ReplaceAllStringFunc(strings.TrimPrefix(path, "/"), func(match string) string {
		if match != "%" && strings.HasPrefix(match, "%") {
			return match
		}
		return wire.Escape(match)
	})
	for _, apply := range options {
		apply(&r)
	}
	for _, key := range r.header.Values(headerIdempotencyKey) {
		if err := checkName("an idempotency key", key); err != nil {
			return result, err
		}
	}
	got, err := client.send(ctx, r)
	if failed := details(err); failed.Status != 0 {
		failed.kind = ErrCallFailed
	}
	if raw, ok := any(&result).(*[]byte); ok {
		*raw = got.body
		return result, err
	}
	return bodyOf[T](got, err)
}
