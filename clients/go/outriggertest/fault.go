package outriggertest

import (
	"encoding/json"
	"net/http"
)

// Fault is something that goes wrong with a request.
type Fault string

const (
	// Fail fails the request before its effect.
	Fail Fault = "fail"
	// Outage fails the request and up to 29 retries before their effect.
	Outage Fault = "outage"
	// LoseResponse lets the request have its effect, and gives the sender an error.
	LoseResponse Fault = "lose-response"
	// Duplicate lets the request arrive twice.
	Duplicate Fault = "duplicate"
	// Delay holds the request until others have overtaken it, for at most two seconds.
	Delay Fault = "delay"
	// Late gives the sender an error, and lets the request arrive five minutes later by the clock.
	Late Fault = "late"
	// KillBefore kills and restarts the app, and the request does not arrive.
	KillBefore Fault = "kill-before"
	// KillAfter lets the request have its effect, and then kills and restarts the app.
	KillAfter Fault = "kill-after"
)

// Match chooses an interaction. An empty field matches anything, and "*" matches any part of a value.
type Match struct {
	// From is an app, "test", "saga" or "runtime".
	From string `json:"from,omitempty"`
	// To is an app, a component or the target of a stub.
	To string `json:"to,omitempty"`
	// Operation is, for example, "get", "save", "transaction", "publish", "call" or "event".
	Operation string `json:"operation,omitempty"`
	// Subject is the first key, the topic or the path. The keys of a transaction are sorted.
	Subject string `json:"subject,omitempty"`
	// Cause is the subject of the request that the sending app is handling.
	Cause string `json:"cause,omitempty"`
	// Occurrence counts the matching interactions from now on. The default is 1, the next.
	Occurrence int `json:"occurrence,omitempty"`
}

// Fault injects a fault into one interaction. If no interaction matches, the test fails at its end.
// The test's own requests for state or events get no faults.
func (r *Runtime) Fault(fault Fault, match Match) {
	r.t.Helper()
	ask[any](r, http.MethodPost, "faults", struct {
		Match
		Fault Fault `json:"fault"`
	}{match, fault})
}

func (r *Runtime) checkFaults() {
	if pending := ask[struct{ Pending []json.RawMessage }](r, http.MethodGet, "faults", nil).Pending; len(pending) > 0 {
		r.t.Fatalf("outriggertest: these faults were never injected, because nothing matched them: %s", pending)
	}
}
