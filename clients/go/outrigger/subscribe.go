package outrigger

import (
	"context"
	"log/slog"
	"regexp"
)

const (
	eventRoutes      = "/dapr/events/"
	inboxPrefix      = "inbox:"
	generationPrefix = "outrigger-generation:"

	metadataConsumerID = "consumerID"
	// In the app's group, a handler with a consumer id would not find the duplicates that it has recorded without one.
	metadataRequireConsumerID = "requireConsumerID"

	verdictSuccess = "SUCCESS"
	verdictDrop    = "DROP"
)

// wildcard finds what makes a topic a pattern.
var wildcard = regexp.MustCompile(`\*$|(^|[/.])[*#+>]($|[/.])`)

type subscription struct {
	PubSub          string            `json:"pubsubname"`
	Topic           string            `json:"topic"`
	Route           string            `json:"route"`
	DeadLetterTopic string            `json:"deadLetterTopic,omitempty"`
	Metadata        map[string]string `json:"metadata,omitempty"`
}

// inbox says among which events a handler looks for duplicates.
type inbox struct {
	group, pubSub, topic string
}

// SubscribeOption changes a subscription.
type SubscribeOption func(*subscription)

// FromPubSub subscribes at another broker than the client's default.
func FromPubSub(name string) SubscribeOption {
	return func(s *subscription) { s.PubSub = name }
}

// WithDeadLetterTopic names the topic for events that are rejected or keep failing.
func WithDeadLetterTopic(topic string) SubscribeOption {
	return func(s *subscription) { s.DeadLetterTopic = topic }
}

// WithConsumerID gives the handler a consumer group of its own, so that a topic can have several handlers.
func WithConsumerID(id string) SubscribeOption {
	return func(s *subscription) {
		s.Metadata = map[string]string{metadataConsumerID: id, metadataRequireConsumerID: "true"}
	}
}

// Subscribe handles each event of a topic in one transaction, and a duplicate within a week has no effect.
// After an error, the event is delivered again, also if its data does not fit D. [Reject] drops the event.
// The topic may be a pattern such as "orders.*"; the attribute "topic" has the real one.
// A second subscription to the same topic panics, unless it has its own [WithConsumerID].
func Subscribe[D any](app *App, topic string, handler func(context.Context, *Tx, Event[D]) error, options ...SubscribeOption) {
	app.subscribe(topic, options, func(ctx context.Context, _ inbox, id string, raw envelope) (string, error) {
		err := applyOnce(ctx, app.state, id, raw, func(ctx context.Context, tx *Tx, event StreamEvent[D]) error {
			return handler(ctx, tx, event.Event)
		})
		if rejected := rejectionIn(err); rejected != nil && rejected.isFinal() {
			slog.WarnContext(ctx, "outrigger: an event was rejected", "topic", topic, "id", raw.ID, "reason", rejected.Message)
			return verdictDrop, nil
		}
		return verdictSuccess, err
	})
}

// Project keeps a view of the streams of a topic. The handler gets the events of each stream in order,
// including [StreamDeleted], and each event has its effect once. Any error, even [Reject], holds up the
// stream until a retry succeeds.
//
// A rebuild applies every event again, so delete the view first.
func Project[D any](app *App, topic string, handler func(context.Context, *Tx, StreamEvent[D]) error, options ...SubscribeOption) {
	app.subscribe(topic, options, func(ctx context.Context, in inbox, id string, raw envelope) (string, error) {
		generation, err := app.generation(ctx, in)
		if err != nil {
			return "", err
		}
		id = digest(id + "\n" + generation)
		// What a rebuild delivers again is no duplicate.
		if rebuild, ok := raw.Attributes["projectionrebuild"].(string); ok {
			id = digest(id + "\n" + rebuild)
		}
		return verdictSuccess, applyOnce(ctx, app.state, id, raw, handler)
	})
}

// generation is what an operator can change, so that no event of a replay passes for a duplicate.
func (a *App) generation(ctx context.Context, in inbox) (string, error) {
	entry, err := a.state.readLatest(ctx, generationPrefix+in.pubSub+"/"+in.topic+"/"+in.group)
	return string(entry.Value), err
}

// inboxOf includes the consumer group, since handlers and apps can share a store, and each has to handle the event.
func (a *App) inboxOf(ctx context.Context, s subscription, event envelope) (inbox, error) {
	in := inbox{group: s.Metadata[metadataConsumerID], pubSub: s.PubSub, topic: s.Topic}
	isPattern := wildcard.MatchString(s.Topic)
	// The attribute of a dead letter names the topic where it failed, so only a pattern uses it.
	if topic, _ := event.Attributes["topic"].(string); isPattern && topic != "" {
		in.topic = topic
	}
	if in.group != "" {
		return in, nil
	}

	appID, err := a.appID(ctx)
	in.group = appID
	if isPattern {
		in.group += "--" + s.Topic
	}
	return in, err
}

// applyOnce needs no receipt, since an event has no result. A rejection leaves no record, so that a
// redriven dead letter is handled anew.
func applyOnce[D any](ctx context.Context, state *State, id string, raw envelope, handler func(context.Context, *Tx, StreamEvent[D]) error) error {
	mark, err := state.readLatest(ctx, inboxPrefix+id)
	if err != nil || mark.Found {
		return err
	}
	_, err = transact(ctx, state, id, func(ctx context.Context, tx *Tx) (any, error) {
		event, err := decodeEvent[D](raw)
		if err != nil {
			return nil, err
		}
		return nil, handler(ctx, tx, event)
	})
	return err
}

func (a *App) subscribe(topic string, options []SubscribeOption, deliver func(context.Context, inbox, string, envelope) (string, error)) {
	s := subscription{PubSub: a.state.client.config.PubSub, Topic: topic}
	for _, apply := range options {
		apply(&s)
	}
	// No gateway serves /dapr. The digest keeps a topic's characters out of the route.
	s.Route = eventRoutes + identity(s.PubSub, topic)
	if id := s.Metadata[metadataConsumerID]; id != "" {
		s.Route = eventRoutes + identity(s.PubSub, topic, id)
	}
	a.subscriptions = append(a.subscriptions, s)
	a.mux.HandleFunc("POST "+s.Route, withBody(func(ctx context.Context, body []byte) (any, error) {
		event, err := parseEnvelope(body)
		if err != nil {
			return nil, err
		}
		in, err := a.inboxOf(ctx, s, event)
		if err != nil {
			return nil, err
		}
		// An event's id is unique only within its source or its stream.
		verdict, err := deliver(ctx, in, identity(in.group, in.pubSub, in.topic, event.Source, event.Subject, event.ID), event)
		if err != nil {
			return nil, errorf("the event %q of %q: %w", event.ID, topic, err)
		}
		return map[string]string{"status": verdict}, nil
	}))
}
