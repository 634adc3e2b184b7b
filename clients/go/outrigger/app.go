package outrigger

import (
	"cmp"
	"context"
	"crypto/subtle"
	"net"
	"net/http"
	"os"
	"os/signal"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"outrigger.dev/outrigger.git/clients/go/internal/wire"
)

const (
	readHeaderTimeout = time.Minute
	shutdownTimeout   = 30 * time.Second
)

// App is an http.Handler for the requests of the runtime. It checks APP_API_TOKEN if that is set.
// It puts the trace context, the deadline and the saga of a request into the request's context, from
// which a [Client] passes them on.
//
// Add handlers and subscriptions before serving. To keep another router, mount it at "/".
type App struct {
	state         *State
	mux           *http.ServeMux
	token         string
	id            atomic.Pointer[string]
	subscriptions []subscription
	actorTypes    []string
	workers       []Worker
}

// NewApp returns an app whose transactions commit to this state store.
func NewApp(state *State) *App {
	app := &App{state: state, mux: http.NewServeMux(), token: os.Getenv("APP_API_TOKEN"), subscriptions: []subscription{}}
	if id := os.Getenv("APP_ID"); id != "" {
		app.id.Store(&id)
	}
	app.mux.HandleFunc("GET /dapr/subscribe", func(w http.ResponseWriter, r *http.Request) {
		respond(w, r, app.subscriptions, nil)
	})
	return app
}

// Mount adds any handler under a pattern of http.ServeMux.
func (a *App) Mount(pattern string, handler http.Handler) {
	a.mux.Handle(pattern, handler)
}

// Worker works beside the handlers of an [App], as a workflow.Worker does.
type Worker interface {
	// Serve works until ctx is done. It then finishes what it has begun, and returns nil.
	Serve(ctx context.Context) error
}

// AddWorker has [App.ListenAndServe] run a worker. If the worker fails, so does ListenAndServe.
func (a *App) AddWorker(worker Worker) {
	a.workers = append(a.workers, worker)
}

// ServeHTTP implements http.Handler.
func (a *App) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if a.token != "" && subtle.ConstantTimeCompare([]byte(r.Header.Get(headerAPIToken)), []byte(a.token)) != 1 {
		writeProblem(w, http.StatusUnauthorized, "the header dapr-api-token does not match APP_API_TOKEN")
		return
	}
	ctx := r.Context()
	if left, err := time.ParseDuration(r.Header.Get(headerCallTimeout) + "ms"); err == nil {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, left)
		defer cancel()
	}
	// The context refers to the very request that the mux gets, because the mux sets path values there.
	served := new(http.Request)
	*served = *r.WithContext(context.WithValue(ctx, servedKey{}, served))
	a.mux.ServeHTTP(w, served)
}

type servedKey struct{}

// RequestFrom returns the request that an [App] is serving with this context, or nil.
// Use it for path values and headers.
func RequestFrom(ctx context.Context) *http.Request {
	served, _ := ctx.Value(servedKey{}).(*http.Request)
	return served
}

// ListenAndServe serves on 127.0.0.1 at APP_PORT, or else at a free port, which the runtime finds.
// After SIGTERM or SIGINT, it lets its workers and the requests in progress end, and returns nil.
func (a *App) ListenAndServe() error {
	interrupted, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	server := &http.Server{
		Addr:              net.JoinHostPort(loopback, cmp.Or(os.Getenv("APP_PORT"), "0")),
		Handler:           a,
		ReadHeaderTimeout: readHeaderTimeout,
	}
	failed := make(chan error, 1+len(a.workers))
	go func() { failed <- server.ListenAndServe() }()
	var working sync.WaitGroup
	for _, worker := range a.workers {
		working.Go(func() {
			if err := worker.Serve(interrupted); err != nil {
				failed <- err
			}
		})
	}
	var failure error
	select {
	case failure = <-failed:
	case <-interrupted.Done():
	}
	stop() // A second signal ends the process at once.
	// The workers end first, since their steps may call the handlers.
	working.Wait()
	ctx, cancel := context.WithTimeout(context.Background(), shutdownTimeout)
	defer cancel()
	return cmp.Or(failure, server.Shutdown(ctx))
}

// appID returns APP_ID. An app that the runtime has not started lacks that variable, and asks.
func (a *App) appID(ctx context.Context) (string, error) {
	if id := a.id.Load(); id != nil {
		return *id, nil
	}
	metadata, err := bodyOf[struct{ ID string }](a.state.client.send(ctx, request{route: wire.GetMetadata()}))
	if err == nil {
		a.id.Store(&metadata.ID)
	}
	return metadata.ID, err
}
