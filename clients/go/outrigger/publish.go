package outrigger

import (
	"cmp"
	"context"
	"time"

	"outrigger.dev/outrigger.git/clients/go/internal/wire"
)

const metadataPubSub = "pubsubName"

// PublishOption changes how an event is published.
type PublishOption func(metadata map[string]string)

// WithPartitionKey orders events: those with the same key are handled one after another.
func WithPartitionKey(key string) PublishOption {
	return func(metadata map[string]string) { metadata["partitionKey"] = key }
}

// WithDelay holds an event back for a time.
func WithDelay(delay time.Duration) PublishOption {
	return func(metadata map[string]string) { metadata["deliverAfter"] = seconds(max(delay, 0)) + "s" }
}

// WithPubSub publishes to another broker than the client's default.
func WithPubSub(name string) PublishOption {
	return func(metadata map[string]string) { metadata[metadataPubSub] = name }
}

// Publish publishes an event. If the event belongs to a change of state, use [Tx.Publish] instead.
func (c *Client) Publish(ctx context.Context, topic string, data any, options ...PublishOption) error {
	metadata := metadataOf(options)
	route := wire.PublishEvent(cmp.Or(metadata[metadataPubSub], c.config.PubSub), topic)
	delete(metadata, metadataPubSub)
	// The pointer makes nil the JSON value null, and not a request without a body.
	_, err := c.send(ctx, request{route: route, metadata: metadata, body: &data})
	return err
}
