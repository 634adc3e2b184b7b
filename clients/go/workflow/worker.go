// The worker: its start and its stop.

package workflow

import (
	"cmp"
	"context"
	"errors"
	"os"
	"os/signal"
	"syscall"
	"time"

	"outrigger.dev/outrigger.git/clients/go/internal/bridge"
	"outrigger.dev/outrigger.git/clients/go/internal/wire"
	"outrigger.dev/outrigger.git/clients/go/outrigger"
)

const (
	defaultMaxSteps     = 100
	defaultCacheSize    = 2000
	defaultBlockTimeout = 5 * time.Second

	// drainTimeout is how long a worker that stops waits for its runtime to confirm that no more work comes.
	drainTimeout = 10 * time.Second
	// A worker that stops gives up on its last results if its runtime is away for this long.
	lastResultsTimeout = 5 * time.Second
)

// WorkerOptions configures a [Worker]. Every field is optional.
type WorkerOptions struct {
	// Definitions is what it runs. The default is all that the program has declared.
	Definitions []Definition
	// MaxSteps is how many steps it runs at once. The default is 100.
	MaxSteps int
	// CacheSize is how many instances it keeps between their turns. Any other is replayed. The default is 2,000.
	CacheSize int
	// BlockTimeout is how long the code of a workflow may take to reach its next wait, before its
	// instance pauses. The default is five seconds. Raise it to step through a workflow in a debugger.
	BlockTimeout time.Duration
}

// Worker runs workflows and steps. It connects by itself, and again whenever the runtime is back.
// Call Run or Serve, or give it to outrigger.App.AddWorker.
type Worker struct {
	client  *outrigger.Client
	options WorkerOptions
}

// NewWorker returns a worker whose steps commit to the default state store of the client.
func NewWorker(client *outrigger.Client, options WorkerOptions) *Worker {
	options.MaxSteps = cmp.Or(options.MaxSteps, defaultMaxSteps)
	options.CacheSize = cmp.Or(options.CacheSize, defaultCacheSize)
	options.BlockTimeout = cmp.Or(options.BlockTimeout, defaultBlockTimeout)
	return &Worker{client, options}
}

// Run is [Worker.Serve] until SIGTERM or SIGINT. A second signal ends the process at once.
func (w *Worker) Run() error {
	interrupted, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	context.AfterFunc(interrupted, stop)
	return w.Serve(interrupted)
}

// Serve works until ctx is done. It then takes no more work, finishes its steps, and returns nil.
func (w *Worker) Serve(ctx context.Context) error {
	if w.options.MaxSteps < 0 || w.options.CacheSize < 0 || w.options.BlockTimeout < time.Millisecond {
		return errors.New("workflow: MaxSteps and CacheSize must be positive, and BlockTimeout at least a millisecond")
	}
	all, err := catalogOf(w.options.Definitions)
	if err != nil {
		return err
	}
	link := newConnection(bridge.RuntimeOf(w.client), w.introduction(all))
	jobs := newQueue[job]()
	instances := &turns{workflows: all.workflows, cacheSize: w.options.CacheSize, blockTimeout: w.options.BlockTimeout}
	attempts := newSteps(all.steps, w.client, func(result wire.StepResult) {
		link.results.put(deliveryOf(listSteps, result.Token, result))
	})

	connected, hangUp := context.WithCancel(context.Background())
	defer hangUp()
	sending := inBackground(func() { link.send(connected) })
	turning := inBackground(func() {
		instances.serve(jobs, func(result wire.TurnResult) { link.results.put(deliveryOf(listTurns, result.Token, result)) })
	})
	receiving := inBackground(func() {
		link.receive(connected, func(item wire.WorkerItem, maxBytes int) {
			if item.Turn != nil {
				jobs.put(job{*item.Turn, maxBytes})
			} else {
				attempts.start(*item.Step, maxBytes)
			}
		})
	})

	<-ctx.Done()
	link.drain()
	pause(link.drained, drainTimeout)
	attempts.finish()
	jobs.close()
	<-turning.Done()
	link.results.close()
	pause(sending, lastResultsTimeout)
	hangUp()
	<-sending.Done()
	<-receiving.Done()
	return nil
}

func (w *Worker) introduction(all *catalog) wire.ConnectWorkerBody {
	maxSteps := uint32(w.options.MaxSteps)
	body := wire.ConnectWorkerBody{MaxSteps: &maxSteps, Timeouts: map[string]wire.StepTimeouts{}}
	for name, step := range all.steps {
		body.Timeouts[name] = wire.StepTimeouts{TotalMs: timeoutMillis(step.timeout), HeartbeatMs: timeoutMillis(step.heartbeatTimeout)}
	}
	return body
}

func timeoutMillis(timeout time.Duration) *uint64 {
	if timeout <= 0 {
		return nil
	}
	roundedUp := uint64((timeout-1)/time.Millisecond) + 1
	return &roundedUp
}

// inBackground returns a context that is done when work has returned.
func inBackground(work func()) context.Context {
	ctx, done := context.WithCancel(context.Background())
	go func() {
		defer done()
		work()
	}()
	return ctx
}
