// The requests of a worker: one long response brings its work, and others deliver its results.

package workflow

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"sync/atomic"
	"time"

	"outrigger.dev/outrigger.git/clients/go/internal/bridge"
	"outrigger.dev/outrigger.git/clients/go/internal/exactjson"
	"outrigger.dev/outrigger.git/clients/go/internal/wire"
	"outrigger.dev/outrigger.git/clients/go/outrigger"
)

const (
	// The runtime sends a ping every ten seconds.
	silenceTimeout = 35 * time.Second
	batchBytes     = 1 << 20

	firstReconnectPause   = 4 * time.Millisecond
	longestReconnectPause = 250 * time.Millisecond

	listTurns = "turns"
	listSteps = "steps"
)

// delivery is an encoded result. One without a list only makes the worker post.
type delivery struct {
	list, token   string
	body          json.RawMessage
	isReplacement bool
}

type connection struct {
	runtime bridge.Runtime
	options wire.ConnectWorkerBody
	results *queue[delivery]
	// drained is done when no more work will come.
	drained    context.Context
	setDrained context.CancelFunc
	isDraining atomic.Bool
	worker     atomic.Pointer[string]
}

func newConnection(runtime bridge.Runtime, options wire.ConnectWorkerBody) *connection {
	c := &connection{runtime: runtime, options: options, results: newQueue[delivery]()}
	c.drained, c.setDrained = context.WithCancel(context.Background())
	return c
}

func deliveryOf(list, token string, result any) delivery {
	body, _ := exactjson.Encode(result) // A result has only strings and integers.
	return delivery{list: list, token: token, body: body}
}

func (c *connection) drain() {
	c.isDraining.Store(true)
	c.results.put(delivery{})
}

// receive connects, and connects again, until the worker drains.
func (c *connection) receive(ctx context.Context, take func(wire.WorkerItem, int)) {
	defer c.setDrained()
	var pauses backoff
	lastFailure := ""
	for !c.isDraining.Load() {
		err := c.read(ctx, take, func() { pauses, lastFailure = backoff{}, "" })
		if err.Error() != lastFailure && !c.isDraining.Load() {
			slog.Warn("outrigger: the worker has no connection, and keeps trying", "error", err)
		}
		lastFailure = err.Error()
		pauses.pause(ctx)
	}
}

// read passes the items of one connection on, and returns why that has ended.
func (c *connection) read(ctx context.Context, take func(wire.WorkerItem, int), onConnected func()) error {
	ctx, hangUp := context.WithCancel(ctx)
	defer hangUp()
	silence := time.AfterFunc(silenceTimeout, hangUp)
	defer silence.Stop()
	body, err := c.runtime.Open(ctx, wire.ConnectWorker(), c.options)
	if err != nil {
		return err
	}
	defer body.Close()
	lines, maxBytes := bufio.NewReader(body), 0
	for {
		line, err := lines.ReadBytes('\n')
		if err != nil {
			return err
		}
		silence.Reset(silenceTimeout)
		var item wire.WorkerItem
		if err := json.Unmarshal(line, &item); err != nil {
			return err
		}
		if item.Hello != nil {
			c.worker.Store(&item.Hello.Worker)
			maxBytes = int(item.Hello.MaxBytes)
			onConnected()
		}
		switch {
		case item.Turn != nil || item.Step != nil:
			take(item, maxBytes)
		case item.Drained:
			c.setDrained()
		default:
			// The answer to a ping. After a hello, it tells the runtime of a drain.
			c.results.put(delivery{})
		}
	}
}

// send returns when the queue of results is closed and empty.
func (c *connection) send(ctx context.Context) {
	for ready := c.results.take(); ready != nil; ready = c.results.take() {
		var batch []delivery
		size := 0
		for _, next := range ready {
			if next.list == "" {
				continue
			}
			if len(batch) > 0 && size+len(next.body) > batchBytes {
				c.post(ctx, batch)
				batch, size = nil, 0
			}
			batch, size = append(batch, next), size+len(next.body)
		}
		if c.worker.Load() != nil {
			c.post(ctx, batch)
		}
	}
}

func (c *connection) post(ctx context.Context, batch []delivery) {
	lists := map[string][]json.RawMessage{listTurns: {}, listSteps: {}}
	for _, one := range batch {
		lists[one.list] = append(lists[one.list], one.body)
	}
	for pauses := (backoff{}); ctx.Err() == nil; pauses.pause(ctx) {
		body := map[string]any{listTurns: lists[listTurns], listSteps: lists[listSteps], "drain": c.isDraining.Load()}
		_, err := c.runtime.Send(ctx, wire.PostWorkerResults(*c.worker.Load()), nil, body)
		if status := statusOf(err); status == http.StatusBadRequest || status == http.StatusRequestEntityTooLarge {
			c.split(ctx, batch, err)
			return
		}
		if err == nil || len(batch) == 0 && c.drained.Err() != nil {
			return
		}
	}
}

// split finds the result that the runtime does not accept, and sends an error in its place.
func (c *connection) split(ctx context.Context, batch []delivery, refusal error) {
	if len(batch) != 1 {
		for _, one := range batch {
			c.post(ctx, []delivery{one})
		}
	} else if refused := batch[0]; !refused.isReplacement {
		// The result of a step has the same token and error as that of a turn.
		result := raised(faultf(typeInvalidValue, "the runtime refuses the result: %v", refusal))
		result.Token = refused.token
		replacement := deliveryOf(refused.list, refused.token, result)
		replacement.isReplacement = true
		c.post(ctx, []delivery{replacement})
	}
}

func statusOf(err error) int {
	failure := &outrigger.Error{}
	errors.As(err, &failure)
	return failure.Status
}

// backoff makes pauses that grow. They are random, so that workers do not all come back at once.
type backoff struct{ ceiling time.Duration }

func (b *backoff) pause(ctx context.Context) {
	b.ceiling = min(max(2*b.ceiling, firstReconnectPause), longestReconnectPause)
	pause(ctx, rand.N(b.ceiling))
}

func pause(ctx context.Context, duration time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(duration):
	}
}
