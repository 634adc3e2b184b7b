package outrigger

import (
	"context"

	"outrigger.dev/outrigger.git/clients/go/internal/wire"
)

// Counter is a number that many writers can add to without conflicts.
type Counter struct {
	state *State
	key   string
}

// Counter returns a counter of this store. A new counter is 0.
func (s *State) Counter(key string) Counter {
	return Counter{s, key}
}

// Add adds an amount, which may be negative. [WithTTL] opens a window, after which the counter is 0 again.
func (c Counter) Add(ctx context.Context, amount int64, options ...WriteOption) error {
	return c.add(ctx, wire.AddToCounterBody{Add: amount}, options)
}

// AddOnce is like [Counter.Add], but an id counts only once within a week. So it is safe to retry.
func (c Counter) AddOnce(ctx context.Context, id string, amount int64, options ...WriteOption) error {
	if err := checkName("an id", id); err != nil {
		return err
	}
	return c.add(ctx, wire.AddToCounterBody{Add: amount, InboxID: id}, options)
}

// Get returns the sum of the additions.
func (c Counter) Get(ctx context.Context) (int64, error) {
	counter, err := bodyOf[wire.Counter](c.state.send(ctx, request{route: wire.GetCounter(c.state.store, c.key)}))
	return counter.Value, err
}

func (c Counter) add(ctx context.Context, body wire.AddToCounterBody, options []WriteOption) error {
	route := wire.AddToCounter(c.state.store, c.key)
	_, err := c.state.write(ctx, request{route: route, metadata: metadataOf(options), body: body})
	return err
}
