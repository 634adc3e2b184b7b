package outrigger

import (
	"context"
	"iter"
	"math"
	"net/url"
	"strconv"
	"time"

	"outrigger.dev/outrigger.git/clients/go/internal/wire"
)

// AnyVersion lets [Stream.Append] succeed whatever version the stream has.
const AnyVersion uint64 = math.MaxUint64

// Stream is the history of one thing, as events with data of the type D.
type Stream[D any] struct {
	client            *Client
	pubsub, topic, id string
}

// NewEvent is an event to append.
type NewEvent[D any] struct {
	Type string
	Data D
	// ID is optional, and unique in the stream. An append of events with ids is safe to retry.
	ID string
}

// Appended describes the last event of an append.
type Appended struct {
	// Version is the event's number in its stream.
	Version uint64
	// Position is its place in the topic, for [Stream.WaitForProjection]. It is "" if nothing was appended.
	Position string
}

// NewStream returns a stream of a topic that the broker lists in its setting "streams".
// A stream that does not exist is empty, and has the version 0.
func NewStream[D any](client *Client, topic, id string) Stream[D] {
	return Stream[D]{client, client.config.PubSub, topic, id}
}

// Read iterates over the events after a version, so over all events for 0. An error ends the iteration.
func (s Stream[D]) Read(ctx context.Context, after uint64) iter.Seq2[StreamEvent[D], error] {
	return func(yield func(StreamEvent[D], error) bool) {
		for raw, err := range s.envelopes(ctx, after) {
			var event StreamEvent[D]
			if err == nil {
				event, err = decodeEvent[D](raw)
			}
			if !yield(event, err) || err != nil {
				return
			}
		}
	}
}

// Append appends all of the events or none. It fails with [ErrConflict] unless the stream has the
// expected version, which is 0 for a new stream, or [AnyVersion].
func (s Stream[D]) Append(ctx context.Context, expected uint64, events ...NewEvent[D]) (Appended, error) {
	var body wire.AppendToStreamBody
	if expected != AnyVersion {
		body.ExpectedVersion = &expected
	}
	for _, event := range events {
		data, err := encode(event.Data)
		if err != nil {
			return Appended{}, err
		}
		body.Events = append(body.Events, wire.NewStreamEvent{ID: event.ID, Type: event.Type, Data: data})
	}
	route := wire.AppendToStream(s.pubsub, s.topic, s.id)
	last, err := bodyOf[wire.StreamPosition](s.client.send(ctx, request{route: route, body: body}))
	return Appended{last.Version, last.Position}, err
}

// WaitForProjection returns when a consumer group, usually an app's id, has handled an append.
// After the wait, which is a minute at most, it fails with the code ERR_PROJECTION_BEHIND.
func (s Stream[D]) WaitForProjection(ctx context.Context, group string, appended Appended, wait time.Duration) error {
	if appended.Position == "" {
		return nil
	}
	query := url.Values{"reached": {appended.Position}, "waitInSeconds": {seconds(wait)}}
	_, err := s.client.send(ctx, request{route: wire.AwaitProjection(s.pubsub, s.topic, group), query: query, wait: wait})
	return err
}

func (s Stream[D]) envelopes(ctx context.Context, after uint64) iter.Seq2[envelope, error] {
	return func(yield func(envelope, error) bool) {
		// Without an id, the URL would be that of the list of streams.
		if err := checkName("the id of a stream", s.id); err != nil {
			yield(envelope{}, err)
			return
		}
		route, first := wire.ReadStream(s.pubsub, s.topic, s.id), after+1
		for from := &first; from != nil; {
			query := url.Values{"from": {strconv.FormatUint(*from, 10)}}
			page, err := bodyOf[wire.StreamPage](s.client.send(ctx, request{route: route, query: query}))
			if err != nil {
				yield(envelope{}, err)
				return
			}
			for _, encoded := range page.Events {
				if event, err := parseEnvelope(encoded); !yield(event, err) || err != nil {
					return
				}
			}
			from = page.Next
		}
	}
}
