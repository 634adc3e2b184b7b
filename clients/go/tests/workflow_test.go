// The classic mistakes in a workflow, replays, and what an instance leaves behind.

package tests

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"outrigger.dev/outrigger.git/clients/go/outrigger"
	"outrigger.dev/outrigger.git/clients/go/outriggertest"
	"outrigger.dev/outrigger.git/clients/go/workflow"
)

const (
	patience     = 20 * time.Second
	pollInterval = 20 * time.Millisecond
	blockTimeout = time.Second
)

type none = workflow.None

var (
	echo    = workflow.NewStep("echo", func(_ context.Context, value any) (any, error) { return value, nil })
	proceed = workflow.NewSignal[none]("proceed")
	aLine   = regexp.MustCompile(`workflow_test\.go:(\d+)`)
)

func define(name string, body func(*workflow.Context)) *workflow.Workflow[none, none] {
	return workflow.New(name, func(wf *workflow.Context, _ none) (none, error) {
		body(wf)
		return none{}, nil
	})
}

// work runs a worker until the returned function is called, or the test ends.
func work(t *testing.T, rt *outriggertest.Runtime, cacheSize int, definitions ...workflow.Definition) (stop func()) {
	serving, cancel := context.WithCancel(ctx)
	stopped := make(chan struct{})
	options := workflow.WorkerOptions{Definitions: append(definitions, echo), CacheSize: cacheSize, BlockTimeout: blockTimeout}
	go func() {
		defer close(stopped)
		is(t, workflow.NewWorker(rt.Client, options).Serve(serving), nil)
	}()
	stop = func() {
		cancel()
		<-stopped
	}
	t.Cleanup(stop)
	return stop
}

func eventually(t *testing.T, what string, holds func() bool) {
	t.Helper()
	for deadline := time.Now().Add(patience); !holds(); time.Sleep(pollInterval) {
		if time.Now().After(deadline) {
			t.Fatalf("this has not happened: %s", what)
		}
	}
}

// pausesAtItsMarker checks that the reason names a line of this file that ends with the instance's id.
func pausesAtItsMarker(t *testing.T, rt *outriggertest.Runtime, handle workflow.Handle[none]) {
	t.Helper()
	eventually(t, handle.ID+" pauses", func() bool { return must(handle.Status(ctx)).State == "STALLED" })
	reason := get(rt.URL+"/v1.0-alpha1/workflows/dapr/"+handle.ID+"?waits=true") + get(rt.URL+"/v1.0-alpha1/workflows/dapr/"+handle.ID+"/history")
	source := strings.Split(string(must(os.ReadFile("workflow_test.go"))), "\n")
	for _, found := range aLine.FindAllStringSubmatch(reason, -1) {
		if strings.HasSuffix(source[must(strconv.Atoi(found[1]))-1], "// "+handle.ID) {
			return
		}
	}
	t.Errorf("%s pauses without its line: %s", handle.ID, reason)
}

func TestAMistakePausesItsInstanceAndNamesItsLine(t *testing.T) {
	rt := start(t)
	var counter atomic.Int64
	var isOver atomic.Bool
	release := make(chan none)
	defer close(release)
	mistakes := map[string]func(*workflow.Context){
		"clock":   func(wf *workflow.Context) { echo.Run(wf, time.Now()) },     // clock
		"random":  func(wf *workflow.Context) { echo.Run(wf, rand.Int()) },     // random
		"counter": func(wf *workflow.Context) { echo.Run(wf, counter.Add(1)) }, // counter
		"environment": func(wf *workflow.Context) {
			echo.Start(wf, os.Getenv("REGION")) // environment
			os.Setenv("REGION", "south")
			proceed.Receive(wf)
		},
		"map": func(wf *workflow.Context) {
			keys := map[int]none{}
			for key := range 100 {
				keys[key] = none{}
			}
			for key := range keys {
				echo.Run(wf, key) // map
			}
		},
		"goroutine": func(wf *workflow.Context) {
			done := make(chan none)
			go func() {
				echo.Run(wf, 1) // goroutine
				close(done)
			}()
			select {
			case <-done:
			case <-release:
			}
		},
		"sleep":   func(*workflow.Context) { time.Sleep(3 * blockTimeout) }, // sleep
		"channel": func(*workflow.Context) { <-release },                    // channel
		"loop": func(*workflow.Context) {
			for ; !isOver.Load(); runtime.Gosched() { // loop
			}
		},
		"client": func(*workflow.Context) {
			defer func() { _ = recover() }()
			_ = rt.Client.State().Put(ctx, "written", 1) // client
		},
		"panic": func(*workflow.Context) { panic("oops") }, // panic
	}
	t.Setenv("REGION", "north")
	healthy := define("healthy", func(wf *workflow.Context) { must(echo.Run(wf, 1)) })
	definitions := []workflow.Definition{healthy}
	for name, body := range mistakes {
		definitions = append(definitions, define(name, body))
	}
	work(t, rt, 0, definitions...)

	for name := range mistakes {
		pausesAtItsMarker(t, rt, must(workflow.Remote[none, none]("", name).Start(ctx, rt.Client, none{}, workflow.WithID(name))))
		if name == "loop" {
			isOver.Store(true)
		}
	}
	must(must(healthy.Start(ctx, rt.Client, none{})).Result(ctx))
	equal(t, outriggertest.Stored[int](rt, "written"), 0)
}

func TestAnIgnoredCancellationStartsNothing(t *testing.T) {
	rt := start(t)
	var charges atomic.Int64
	charge := workflow.NewStep("charge", func(context.Context, none) (int64, error) { return charges.Add(1), nil })
	goesOn := define("goes-on", func(wf *workflow.Context) {
		wf.Sleep(time.Hour) // ignored
		charge.Run(wf, none{})
	})
	returns := define("returns", func(wf *workflow.Context) { wf.Sleep(time.Hour) })
	handles := define("handles", func(wf *workflow.Context) {
		if errors.Is(wf.Sleep(time.Hour), workflow.ErrCancelled) {
			must(echo.Run(wf, "farewell"))
		}
	})
	work(t, rt, 0, goesOn, returns, handles, charge)
	cancelled := func(w *workflow.Workflow[none, none], id string) workflow.Handle[none] {
		handle := must(w.Start(ctx, rt.Client, none{}, workflow.WithID(id)))
		// An instance that has not begun would be terminated instead.
		eventually(t, id+" has begun", func() bool { return must(handle.Status(ctx)).State == "RUNNING" })
		is(t, handle.Cancel(ctx), nil)
		return handle
	}

	pausesAtItsMarker(t, rt, cancelled(goesOn, "ignored"))
	equal(t, charges.Load(), 0)
	_, err := cancelled(returns, "returns").Result(ctx)
	is(t, err, workflow.ErrFailed)
	must(cancelled(handles, "handles").Result(ctx))
}

func TestAnIDStartsOneInstanceEvenIfThatNeverBegins(t *testing.T) {
	rt := start(t)
	w := define("never-begins", func(*workflow.Context) {})
	handle := must(w.Start(ctx, rt.Client, none{}, workflow.WithID("once")))
	is(t, handle.Cancel(ctx), nil)
	eventually(t, "it has ended", func() bool { return must(handle.Status(ctx)).State == "TERMINATED" })

	equal(t, must(w.Start(ctx, rt.Client, none{}, workflow.WithID("once"))).IsNew, false)
	equal(t, must(w.Start(ctx, rt.Client, none{}, workflow.WithReusedID("once"))).IsNew, true)
}

func TestAPanicInAStepFailsItsAttempt(t *testing.T) {
	rt := start(t)
	broken := workflow.NewTxStep("broken", func(context.Context, *outrigger.Tx, none) (none, error) {
		panic("oops") // step
	}, workflow.WithRetry(workflow.Retry{Attempts: 1}))
	w := workflow.New("uses-broken", func(wf *workflow.Context, _ none) (none, error) { return broken.Run(wf, none{}) })
	work(t, rt, 0, w, broken)
	pausesAtItsMarker(t, rt, must(w.Start(ctx, rt.Client, none{}, workflow.WithID("step"))))
}

func TestAnInstanceThatLeavesItsWorkerLeaksNothingAndStartsNothing(t *testing.T) {
	rt := start(t)
	var left, wentOn atomic.Int64
	w := define("waits", func(wf *workflow.Context) {
		defer left.Add(1)
		defer func() {
			echo.Start(wf, "cleanup")
			wentOn.Add(1)
		}()
		workflow.JoinAny(wf, workflow.Go(wf, func() (none, error) { return proceed.Receive(wf) }), wf.After(time.Hour))
	})
	stop := work(t, rt, 1, w)
	for range 4 {
		must(w.Start(ctx, rt.Client, none{}))
	}
	eventually(t, "three are evicted", func() bool { return left.Load() >= 3 })
	stop()
	equal(t, wentOn.Load(), 0)
	eventually(t, "no goroutine of the library is left", func() bool {
		stacks := make([]byte, 1<<20)
		return !strings.Contains(string(stacks[:runtime.Stack(stacks, true)]), "clients/go/workflow.")
	})
}

func TestAReplayFindsChangedCode(t *testing.T) {
	order := func(cents int) workflow.Definition {
		return define("order", func(wf *workflow.Context) { echo.Run(wf, cents) })
	}
	rt := start(t)
	work(t, rt, 0, order(5))
	must(must(workflow.Remote[none, none]("", "order").Start(ctx, rt.Client, none{})).Result(ctx))
	command := exec.Command(cmp.Or(os.Getenv("OUTRIGGER_BIN"), "outrigger"), "workflow", "export")
	command.Env = append(os.Environ(), "DAPR_HTTP_PORT="+must(url.Parse(rt.URL)).Port())
	export := must(command.Output())
	file := filepath.Join(t.TempDir(), "export.jsonl")
	is(t, os.WriteFile(file, export, 0o600), nil)
	equal(t, outriggertest.Replay(t, file, order(5)), 1)

	_, err := workflow.Replay(export, order(6))
	mentions(t, err, "asks for the step echo with 6, but number 1 in the history is the step echo with 5")
	equal(t, aLine.MatchString(fmt.Sprint(err)), true)
	_, err = workflow.Replay(nil, order(5))
	mentions(t, err, "has no instance")
}
