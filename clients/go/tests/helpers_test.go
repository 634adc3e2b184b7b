// Package tests covers what the shared scenarios cannot show. It has a folder of its own, so that
// `outrigger new` copies the library without its tests.
package tests

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"outrigger.dev/outrigger.git/clients/go/outrigger"
	"outrigger.dev/outrigger.git/clients/go/outriggertest"
)

var ctx = context.Background()

func start(t *testing.T, arguments ...string) *outriggertest.Runtime {
	t.Helper()
	return outriggertest.Start(t, outriggertest.Options{Args: arguments})
}

// serve runs the app "shop" in this process. The runtime needs the app before it is ready, so the app
// reaches the runtime through a proxy that learns the address later.
func serve(t *testing.T, register func(*outrigger.App, *outrigger.Client)) *outriggertest.Runtime {
	t.Helper()
	var started atomic.Pointer[outriggertest.Runtime]
	client := clientOf(t, func(w http.ResponseWriter, r *http.Request) { forward(started.Load(), w, r) })
	app := outrigger.NewApp(client.State())
	register(app, client)
	server := httptest.NewServer(app)
	t.Cleanup(server.Close)
	port := strconv.Itoa(server.Listener.Addr().(*net.TCPAddr).Port)
	started.Store(start(t, "--app-id=shop", "--app-port="+port, "--resources-path=testdata/resources.yaml"))
	return started.Load()
}

// clientOf returns a client whose runtime is a handler.
func clientOf(t *testing.T, handler http.HandlerFunc) *outrigger.Client {
	server := httptest.NewServer(handler)
	t.Cleanup(server.Close)
	return outrigger.NewClient(outrigger.Config{Endpoint: server.URL})
}

func forward(rt *outriggertest.Runtime, w http.ResponseWriter, r *http.Request) {
	// The body is read first, since the server closes it as soon as the response begins.
	r.Body = io.NopCloser(bytes.NewReader(must(io.ReadAll(r.Body))))
	httputil.NewSingleHostReverseProxy(must(url.Parse(rt.URL))).ServeHTTP(w, r)
}

func hang(_ http.ResponseWriter, r *http.Request) {
	// The server notices a closed connection only after the body.
	_, _ = io.Copy(io.Discard, r.Body)
	<-r.Context().Done()
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func equal[T comparable](t *testing.T, got, want T) {
	t.Helper()
	if got != want {
		t.Errorf("got %v; want %v", got, want)
	}
}

func is(t *testing.T, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Errorf("got the error %v; want %v", got, want)
	}
}

func mentions(t *testing.T, got any, want string) {
	t.Helper()
	if !strings.Contains(fmt.Sprint(got), want) {
		t.Errorf("got %v; want it to mention %q", got, want)
	}
}

func get(url string) string {
	response := must(http.Get(url))
	defer response.Body.Close()
	return string(must(io.ReadAll(response.Body)))
}
