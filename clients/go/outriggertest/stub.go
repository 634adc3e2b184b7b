package outriggertest

import (
	"net/http"
	"strings"
)

// Response is what a stub responds. The zero value is 200 with {}.
type Response struct {
	Status  int               `json:"status,omitempty"`
	Headers map[string]string `json:"headers,omitempty"`
	// Body is encoded as JSON.
	Body any `json:"body,omitempty"`
	// Text is a body that is not JSON.
	Text string `json:"text,omitempty"`
	// Times uses the stub up after so many requests. Such stubs apply before the others.
	Times int `json:"times,omitempty"`
}

// Stub stands in for a route of an app, an endpoint, a binding or a host.
type Stub struct {
	runtime         *Runtime
	target, pattern string
}

// Stub sets the response to the requests that match a pattern, such as "/transfers" or
// "GET /rates/*". An empty pattern matches all requests to the target.
func (r *Runtime) Stub(target, pattern string, response Response) Stub {
	r.t.Helper()
	method, path := splitPattern(pattern)
	ask[any](r, http.MethodPost, "stubs", struct {
		Response
		Target string `json:"target"`
		Method string `json:"method"`
		Path   string `json:"path"`
	}{response, target, method, path})
	return Stub{r, target, pattern}
}

// Calls is [Runtime.Calls] for the stub's target and pattern.
func (s Stub) Calls() []Call {
	s.runtime.t.Helper()
	return s.runtime.Calls(s.target, s.pattern)
}

func splitPattern(pattern string) (method, path string) {
	if method, path, ok := strings.Cut(pattern, " "); ok && !strings.Contains(method, "/") {
		return method, path
	}
	return "", pattern
}
