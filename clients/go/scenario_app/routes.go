package main

import (
	"cmp"
	"context"
	"encoding/json"
	"iter"
	"time"

	"outrigger.dev/outrigger.git/clients/go/outrigger"
)

const (
	ledger       = "ledger"
	pollInterval = 50 * time.Millisecond
)

// input has the fields of all routes.
type input struct {
	Key, Store, Prefix, ID, App, Path, Name, Stream, Signal string

	Value, Filter, Body, Input, Data json.RawMessage
	Order                            Order
	TTLSeconds, WaitSeconds          float64
	Amount, Cents                    int64
	PageSize                         int
	CreateOnly                       bool
}

var routes = map[string]route{
	"/put":     put,
	"/count":   count,
	"/locked":  locked,
	"/book":    book,
	"/history": history,
	"/get": func(ctx context.Context, in input) (object, error) {
		value, err := outrigger.Get[any](ctx, state, in.Key)
		return object{"value": value}, err
	},
	"/delete": func(ctx context.Context, in input) (object, error) {
		return object{}, state.Delete(ctx, in.Key)
	},
	"/increment": func(ctx context.Context, in input) (object, error) {
		value, err := outrigger.Update(ctx, state, in.Key, func(n int64) (int64, error) { return n + 1, nil })
		return object{"value": value}, err
	},
	"/list": func(ctx context.Context, in input) (object, error) {
		return keysOf(outrigger.List[any](ctx, state, outrigger.ListOptions{Prefix: in.Prefix, PageSize: in.PageSize}))
	},
	"/query": func(ctx context.Context, in input) (object, error) {
		return keysOf(outrigger.Query[any](ctx, state, outrigger.QueryOptions{Filter: in.Filter, PageSize: in.PageSize}))
	},
	"/relay": func(ctx context.Context, in input) (object, error) {
		var options []outrigger.CallOption
		if in.Key != "" {
			options = append(options, outrigger.WithIdempotencyKey(in.Key))
		}
		response, err := outrigger.Call[any](ctx, client, in.App, in.Path, in.Body, options...)
		return object{"response": response}, err
	},
	"/saga/start": func(ctx context.Context, in input) (object, error) {
		return object{"id": in.ID}, client.Saga(in.ID).Start(ctx, in.Name, in.Input)
	},
	"/saga/signal": func(ctx context.Context, in input) (object, error) {
		return object{}, client.Saga(in.ID).Signal(ctx, in.Signal, in.Data)
	},
	"/saga/result": func(ctx context.Context, in input) (object, error) {
		output, err := outrigger.WaitForSaga[any](ctx, client.Saga(in.ID))
		return object{"output": output}, err
	},
}

func put(ctx context.Context, in input) (object, error) {
	store := state
	if in.Store != "" {
		store = state.Store(in.Store)
	}
	var options []outrigger.WriteOption
	if in.TTLSeconds != 0 {
		options = append(options, outrigger.WithTTL(duration(in.TTLSeconds)))
	}
	if in.CreateOnly {
		return object{}, store.Create(ctx, in.Key, in.Value, options...)
	}
	return object{}, store.Put(ctx, in.Key, in.Value, options...)
}

func keysOf(entries iter.Seq2[outrigger.Entry[any], error]) (object, error) {
	keys := []string{}
	for entry, err := range entries {
		if err != nil {
			return nil, err
		}
		keys = append(keys, entry.Key)
	}
	return object{"keys": keys}, nil
}

func count(ctx context.Context, in input) (_ object, err error) {
	counter := state.Counter(in.Key)
	if in.ID == "" {
		err = counter.Add(ctx, in.Amount)
	} else {
		err = counter.AddOnce(ctx, in.ID, in.Amount)
	}
	if err != nil {
		return nil, err
	}
	value, err := counter.Get(ctx)
	return object{"value": value}, err
}

func locked(ctx context.Context, in input) (object, error) {
	var value int64
	options := outrigger.LockOptions{TTL: duration(in.TTLSeconds), Wait: cmp.Or(duration(in.WaitSeconds), outrigger.NoWait)}
	err := client.WithLock(ctx, in.Name, options, func(ctx context.Context, lock *outrigger.Lock) (err error) {
		if value, err = outrigger.Get[int64](ctx, lock.State(), "locked/"+in.Name); err != nil {
			return err
		}
		if err = waitWhileSet(ctx, "hold/"+in.Name); err != nil {
			return err
		}
		value++
		return lock.State().Put(ctx, "locked/"+in.Name, value)
	})
	return object{"value": value}, err
}

func waitWhileSet(ctx context.Context, key string) error {
	for {
		if isSet, err := outrigger.Get[bool](ctx, state, key); err != nil || !isSet {
			return err
		}
		time.Sleep(pollInterval)
	}
}

func zero() int64 { return 0 }

func sum(total int64, event outrigger.StreamEvent[money]) int64 {
	return total + event.Data.Cents
}

func book(ctx context.Context, in input) (_ object, err error) {
	stream := outrigger.NewStream[money](client, ledger, in.Stream)
	decide := func(total int64) ([]outrigger.NewEvent[money], error) {
		if total+in.Cents < 0 {
			return nil, nil
		}
		return []outrigger.NewEvent[money]{{Type: "booked", Data: money{in.Cents}}}, nil
	}
	if in.ID == "" {
		_, err = outrigger.UpdateStream(ctx, stream, zero, sum, decide)
	} else {
		_, err = outrigger.UpdateStreamOnce(ctx, stream, in.ID, zero, sum, decide)
	}
	return object{}, err
}

func history(ctx context.Context, in input) (object, error) {
	stream := outrigger.NewStream[money](client, ledger, in.Stream)
	events := []object{}
	for event, err := range stream.Read(ctx, 0) {
		if err != nil {
			return nil, err
		}
		events = append(events, object{"version": event.Version, "type": event.Type, "data": event.Data})
	}
	total, _, err := outrigger.LoadStream(ctx, stream, zero, sum)
	return object{"events": events, "sum": total}, err
}

func duration(seconds float64) time.Duration {
	return time.Duration(seconds * float64(time.Second))
}
