package outrigger

import (
	"context"
	"encoding/json"
	"slices"
	"strconv"
)

// Fold returns the state after an event.
type Fold[S, D any] func(state S, event StreamEvent[D]) S

// Decide returns the events to append, if any. It may run several times, and must not change the state.
type Decide[S, D any] func(state S) ([]NewEvent[D], error)

// LoadStream folds all events of a stream into the new state that initial makes, which fold may change
// in place. It also returns the stream's version.
func LoadStream[S, D any](ctx context.Context, stream Stream[D], initial func() S, fold Fold[S, D]) (S, uint64, error) {
	state := initial()
	var version uint64
	for event, err := range stream.Read(ctx, 0) {
		if err != nil {
			var zero S
			return zero, 0, err
		}
		state, version = fold(state, event), event.Version
	}
	return state, version, nil
}

// UpdateStream loads a stream, decides, and appends. If another writer was faster, it folds the new
// events and decides again, up to 50 times in all.
func UpdateStream[S, D any](ctx context.Context, stream Stream[D], initial func() S, fold Fold[S, D], decide Decide[S, D]) (Appended, error) {
	return updateStream(ctx, stream, "", initial(), fold, decide)
}

// UpdateStreamOnce is like [UpdateStream], but of all attempts with one id, only one appends. It sets
// the ids of the events. A decision without events leaves no trace, so a retry decides again.
//
// A duplicate gets the first result. That lacks the position if the topic's schema has changed since.
func UpdateStreamOnce[S, D any](ctx context.Context, stream Stream[D], id string, initial func() S, fold Fold[S, D], decide Decide[S, D]) (Appended, error) {
	if err := checkName("an id", id); err != nil {
		return Appended{}, err
	}
	return updateStream(ctx, stream, id, initial(), fold, decide)
}

func updateStream[S, D any](ctx context.Context, stream Stream[D], id string, state S, fold Fold[S, D], decide Decide[S, D]) (Appended, error) {
	var version uint64
	var retries backoff
	for {
		var earlier []envelope
		// Each event is folded only once, because fold may change the initial state in place.
		for raw, err := range stream.envelopes(ctx, version) {
			if err != nil {
				return Appended{}, err
			}
			if id != "" && raw.ID == streamEventID(id, len(earlier)) {
				earlier = append(earlier, raw)
			}
			event, err := decodeEvent[D](raw)
			if err != nil {
				return Appended{}, err
			}
			state, version = fold(state, event), event.Version
		}
		if earlier != nil {
			return repeatAppend(ctx, Stream[json.RawMessage](stream), earlier)
		}

		events, err := decide(state)
		if err != nil || len(events) == 0 {
			return Appended{Version: version}, err
		}
		if id != "" {
			events = slices.Clone(events)
			for index := range events {
				events[index].ID = streamEventID(id, index)
			}
		}
		appended, err := stream.Append(ctx, version, events...)
		if err == nil {
			return appended, nil
		}
		if failed := details(err); id != "" && failed.Code == codeStreamDuplicate {
			failed.kind = ErrConflict // A concurrent attempt decided otherwise. The next read finds its events.
		}
		if err = retries.afterFailure(ctx, err); err != nil {
			return Appended{}, err
		}
	}
}

func streamEventID(id string, index int) string {
	return digest(id + "\n" + strconv.Itoa(index))
}

// repeatAppend finds the position of events that the stream has. A read does not tell it, but a
// repeated append changes nothing and gets the first response.
func repeatAppend(ctx context.Context, stream Stream[json.RawMessage], earlier []envelope) (Appended, error) {
	var events []NewEvent[json.RawMessage]
	for _, event := range earlier {
		events = append(events, NewEvent[json.RawMessage]{Type: event.Type, Data: event.Data, ID: event.ID})
	}
	appended, err := stream.Append(ctx, earlier[0].Version-1, events...)
	if details(err).Code == codeStreamDuplicate { // The read has upcast the events.
		return Appended{Version: earlier[len(earlier)-1].Version}, nil
	}
	return appended, err
}
