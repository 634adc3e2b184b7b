package tests

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"outrigger.dev/outrigger.git/clients/go/outrigger"
	"outrigger.dev/outrigger.git/clients/go/outriggertest"
)

// recorder takes the failures of a test that is meant to fail.
type recorder struct {
	testing.TB
	log    strings.Builder
	failed bool
}

func (r *recorder) Failed() bool { return r.failed }

func (r *recorder) Logf(format string, arguments ...any) { fmt.Fprintf(&r.log, format, arguments...) }

func (r *recorder) Fatalf(format string, arguments ...any) {
	r.Logf(format, arguments...)
	r.failed = true
	r.SkipNow() // This ends the subtest without failing it.
}

func failureOf(t *testing.T, test func(testing.TB)) string {
	var r recorder
	t.Run("meant to fail", func(t *testing.T) {
		r.TB = t
		test(&r)
	})
	equal(t, r.failed, true)
	return r.log.String()
}

func TestMissingBinaryIsExplained(t *testing.T) {
	t.Setenv("OUTRIGGER_BIN", "")
	t.Setenv("PATH", t.TempDir())
	mentions(t, failureOf(t, func(t testing.TB) { outriggertest.Start(t, outriggertest.Options{}) }), "set OUTRIGGER_BIN")
}

func TestFailedStartShowsTheOutput(t *testing.T) {
	options := outriggertest.Options{
		Env:  map[string]string{"WORDS": "last words"},
		Args: []string{"--", "sh", "-c", "echo $WORDS; exit 3"},
	}
	mentions(t, failureOf(t, func(t testing.TB) { outriggertest.Start(t, options) }), "last words")
}

func TestUnusedFaultFailsTheTest(t *testing.T) {
	mentions(t, failureOf(t, func(t testing.TB) {
		outriggertest.Start(t, outriggertest.Options{}).Fault(outriggertest.Fail, outriggertest.Match{To: "misspelt"})
	}), "misspelt")
}

func TestUnfinishedWorkFailsTheTest(t *testing.T) {
	mentions(t, failureOf(t, func(inner testing.TB) {
		rt := outriggertest.Start(inner, outriggertest.Options{Args: []string{"--resources-path=testdata/resources.yaml"}})
		is(t, rt.Client.Saga("a").Start(ctx, "approval", nil), nil)
		rt.Finish()
	}), "has not ended")
}

func TestStubRecordsCalls(t *testing.T) {
	rt := outriggertest.Start(t, outriggertest.Options{Stubs: []string{"office"}})
	stub := rt.Stub("bank", "POST /pay/*", outriggertest.Response{Text: "paid"})
	rt.Stub("bank", "", outriggertest.Response{Status: 307, Headers: map[string]string{"Location": "/"}, Times: 1})
	_, err := outrigger.Call[any](ctx, rt.Client, "bank", "/moved", nil)
	is(t, err, outrigger.ErrCallFailed)
	mentions(t, err, "307")
	response := must(outrigger.Call[[]byte](ctx, rt.As("office"), "bank", "/pay/a%2Fb #5%?q=ü", 7, outrigger.WithIdempotencyKey("k")))
	equal(t, string(response), "paid")
	calls := stub.Calls()
	if len(calls) != 1 {
		t.Fatalf("got %v; want one call", calls)
	}
	call := calls[0]
	equal(t, [...]string{call.Headers["dapr-caller-app-id"], call.Path, call.Query, call.Headers["idempotency-key"], string(call.Body)},
		[...]string{"office", "/pay/a/b #5%", "q=%C3%BC", "k", "7"})
}

func TestAttachedRuntimeMovesTheClock(t *testing.T) {
	rt := start(t)
	before := rt.Now()
	is(t, rt.Client.Publish(ctx, "later", nil, outrigger.WithDelay(time.Hour), outrigger.WithPartitionKey("a b")), nil)
	equal(t, len(outriggertest.Events[any](rt, "later")), 0)
	t.Setenv("DAPR_HTTP_ENDPOINT", rt.URL)
	outriggertest.Attach().Advance(outriggertest.Day)
	equal(t, rt.Now().Sub(before).Round(time.Hour), outriggertest.Day)
	equal(t, len(outriggertest.Events[any](rt, "later")), 1)
}
