package outriggertest

import (
	"fmt"
	"net/http"
	"strings"
	"time"
)

// Day is 24 hours, for [Runtime.Advance].
const Day = 24 * time.Hour

// Now returns the time of the runtime's clock.
func (r *Runtime) Now() time.Time {
	r.t.Helper()
	return ask[struct{ Now time.Time }](r, http.MethodGet, "clock", nil).Now
}

// Settle returns when nothing is due or in flight. Unlike [Runtime.Finish], it does not wait for a
// retry that is due later.
func (r *Runtime) Settle() {
	r.t.Helper()
	ask[any](r, http.MethodPost, "settle", nil)
}

// Advance moves the runtime's clock, and returns when all work until then is done.
func (r *Runtime) Advance(by time.Duration) {
	r.t.Helper()
	ask[any](r, http.MethodPost, "advance", map[string]string{"by": fmt.Sprintf("%dms", by.Milliseconds())})
}

// Finish moves the clock until all sagas, workflows and events have ended. It fails if work is left
// after 90 days.
func (r *Runtime) Finish() {
	r.t.Helper()
	type result struct {
		Unfinished []struct{ Name, Detail string }
	}
	body := struct{}{}
	var left []string
	for _, work := range ask[result](r, http.MethodPost, "finish", body).Unfinished {
		left = append(left, work.Name+": "+work.Detail)
	}
	if left != nil {
		r.t.Fatalf("outriggertest: this work has not ended:\n%s", strings.Join(left, "\n"))
	}
}
