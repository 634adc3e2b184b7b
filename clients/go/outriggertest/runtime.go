// Package outriggertest runs an application on a throwaway runtime, with stubs, faults and a clock
// that a test can move.
//
// A helper that fails ends the test, so call helpers only from the test's own goroutine.
package outriggertest

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"log"
	"maps"
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"outrigger.dev/outrigger.git/clients/go/internal/exactjson"
	"outrigger.dev/outrigger.git/clients/go/outrigger"
)

const (
	testRoutes     = "/v1.0-alpha1/test/"
	defaultTimeout = 30 * time.Second
	// timeoutsPerWait is how many timeouts the runtime allows one Advance or Finish in all.
	timeoutsPerWait = 10
	// timeoutMargin lets the runtime report a timeout first, since it knows what hangs.
	timeoutMargin = 15 * time.Second
	// attachedTimeout is generous, because `outrigger simulate` has a limit of its own.
	attachedTimeout = 10 * time.Minute
)

// Options says what [Start] runs. Every field is optional.
type Options struct {
	// RunFile names the apps. The default is the nearest dapr.yaml from the test's folder up to the
	// root of its module. Without one, the runtime has no app.
	RunFile string
	// Stubs names apps that are replaced with stubs, or added as stubs.
	Stubs []string
	// Real names the endpoints, bindings and hosts that are really called. All others are stubs.
	Real []string
	// Env has further variables for the runtime and its apps.
	Env map[string]string
	// Args has further arguments of `outrigger test-runtime`, such as "--resources-path".
	Args []string
	// Timeout is how long the start of an app or a handler may take. The default is 30 seconds.
	Timeout time.Duration
}

// Runtime is a test runtime.
type Runtime struct {
	// Client acts as the first app of the run file, so it sees the state and the sagas of that app.
	Client *outrigger.Client
	// URL is the address that Client uses. It serves the whole API, over HTTP and gRPC.
	URL string

	t       reporter
	ports   ports
	control *http.Client
}

// ports is the line that the runtime prints when it is ready.
type ports struct {
	Ready       bool
	Port        int
	GatewayPort int
	Apps        map[string]struct{ Port int }
}

// reporter is the part of testing.TB that the helpers need.
type reporter interface {
	Helper()
	Cleanup(func())
	Fatalf(format string, arguments ...any)
}

// program is the reporter outside a test.
type program struct{ *log.Logger }

func (program) Helper()        {}
func (program) Cleanup(func()) {}

// Start starts a runtime with its apps, and stops it when the test ends. If the test fails, their
// output is logged. The binary is OUTRIGGER_BIN, or else `outrigger` on the PATH.
//
// The first call in a test program also reports what [CheckWorkflows] finds.
func Start(t testing.TB, options Options) *Runtime {
	t.Helper()
	checkWorkflowsOnce(t)
	options.Timeout = cmp.Or(options.Timeout, defaultTimeout)
	if options.RunFile == "" {
		options.RunFile = findRunFile()
	}
	if options.RunFile != "" {
		trackSources(options.RunFile)
	}
	process, err := startProcess(options)
	if err != nil {
		t.Fatalf("outriggertest: %v", err)
	}
	t.Cleanup(func() {
		if err := process.stop(); err != nil {
			t.Errorf("outriggertest: %v", err)
		}
		if t.Failed() {
			t.Logf("output of the runtime and its apps:\n%s", process.output.String())
		}
	})
	ports, err := process.waitUntilReady(options.Timeout + timeoutMargin)
	if err != nil {
		t.Fatalf("outriggertest: %v", err)
	}
	r := connect(t, localURL(ports.Port), timeoutsPerWait*options.Timeout+timeoutMargin)
	r.ports = ports
	t.Cleanup(func() {
		if !t.Failed() && !t.Skipped() {
			r.checkFaults()
		}
	})
	return r
}

// Attach returns the test runtime that the environment names, for the scenario and the check of
// `outrigger simulate`. A helper that fails ends the program with the status 1. So does Attach, if the
// runtime is not a test runtime.
func Attach() *Runtime {
	t := program{log.New(os.Stderr, "", 0)}
	endpoint := strings.TrimRight(os.Getenv("DAPR_HTTP_ENDPOINT"), "/")
	if endpoint == "" {
		port, err := strconv.Atoi(os.Getenv("DAPR_HTTP_PORT"))
		if err != nil {
			t.Fatalf("outriggertest: the environment names no runtime; run this program with `outrigger simulate`")
		}
		endpoint = localURL(port)
	}
	r := connect(t, endpoint, attachedTimeout)
	r.ports = ask[ports](r, http.MethodGet, "runtime", nil)
	return r
}

// As returns a client that acts as another app.
func (r *Runtime) As(app string) *outrigger.Client {
	r.t.Helper()
	// A stub may have added the app since the start.
	apps := ask[ports](r, http.MethodGet, "runtime", nil).Apps
	if _, ok := apps[app]; !ok {
		r.t.Fatalf("outriggertest: there is no app %q, only %q", app, slices.Sorted(maps.Keys(apps)))
	}
	return newClient(r.t, localURL(apps[app].Port))
}

// GatewayURL returns the address of the gateway.
func (r *Runtime) GatewayURL() string {
	r.t.Helper()
	if r.ports.GatewayPort == 0 {
		r.t.Fatalf("outriggertest: there is no gateway, because the resources have no routes")
	}
	return localURL(r.ports.GatewayPort)
}

func connect(t reporter, endpoint string, timeout time.Duration) *Runtime {
	control := &http.Client{Transport: &http.Transport{}, Timeout: timeout}
	t.Cleanup(control.CloseIdleConnections)
	return &Runtime{Client: newClient(t, endpoint), URL: endpoint, t: t, control: control}
}

func newClient(t reporter, endpoint string) *outrigger.Client {
	client := outrigger.NewClient(outrigger.Config{Endpoint: endpoint})
	t.Cleanup(client.Close)
	return client
}

func localURL(port int) string {
	return fmt.Sprintf("http://127.0.0.1:%d", port)
}

// ask makes a request to a test route.
func ask[T any](r *Runtime, method, route string, body any) (result T) {
	r.t.Helper()
	response, err := r.exchange(method, route, body)
	if err == nil {
		result, err = exactjson.Decode[T](response)
	}
	if err != nil {
		r.t.Fatalf("outriggertest: %s %s%s: %v", method, testRoutes, route, err)
	}
	return result
}

func (r *Runtime) exchange(method, route string, body any) (content []byte, err error) {
	if body != nil {
		if content, err = exactjson.Encode(body); err != nil {
			return nil, err
		}
	}
	request, err := http.NewRequest(method, r.URL+testRoutes+route, bytes.NewReader(content))
	if err != nil {
		return nil, err
	}
	response, err := r.control.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	if content, err = io.ReadAll(response.Body); err == nil && response.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s: %s", response.Status, content)
	}
	return content, err
}
