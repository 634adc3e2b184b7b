package outrigger

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"

	"outrigger.dev/outrigger.git/clients/go/internal/wire"
)

const (
	operationUpsert  = "upsert"
	operationDelete  = "delete"
	operationPublish = "publish"

	metadataSkipOutbox = "outbox.skip"
)

// Tx collects writes and events for one commit. Read from it with [Get] or [Lookup], which see its
// own writes. It is safe for concurrent use, and panics if it is written to after its function has returned.
//
// A key that is read and then written is guarded: if someone else changes it first, the whole function
// runs again. A key that is only read is not guarded, so write it back, with its TTL, if the commit
// depends on it.
type Tx struct {
	state *State
	id    string

	mutex  sync.Mutex
	reads  map[string]rawEntry
	writes map[string]wire.Operation
	events []wire.Operation
	// err is the first failure of an operation. It prevents the commit, even if the function ignores it.
	err   error
	ended bool
}

// Transact runs a function and commits its writes and events together, unless it returns an error.
// After a conflict the function runs again, up to 50 times in all, so it must have no other effects.
//
// If the response to the commit is lost, a retry by the caller applies it twice. [Once] prevents that.
func Transact[T any](ctx context.Context, state *State, run func(context.Context, *Tx) (T, error)) (T, error) {
	return transact(ctx, state, "", run)
}

// transact is Transact with an optional inbox id.
func transact[T any](ctx context.Context, state *State, id string, run func(context.Context, *Tx) (T, error)) (T, error) {
	var zero T
	var retries backoff
	for {
		tx := newTx(state, id)
		result, err := run(ctx, tx)
		operations, failure := tx.end()
		if err = cmp.Or(failure, err); err != nil {
			return zero, err
		}
		if _, err = state.commit(ctx, id, operations); err == nil {
			return result, nil
		}
		if err = retries.afterFailure(ctx, err); err != nil {
			return zero, err
		}
	}
}

func newTx(state *State, id string) *Tx {
	return &Tx{state: state, id: id, reads: map[string]rawEntry{}, writes: map[string]wire.Operation{}}
}

// Put sets a key. The value is encoded at once. If that fails, so does the transaction.
func (tx *Tx) Put(key string, value any, options ...WriteOption) {
	tx.add(operationUpsert, key, value, metadataOf(options))
}

// Delete removes a key.
func (tx *Tx) Delete(key string) {
	tx.add(operationDelete, key, nil, nil)
}

// Publish adds an event to the commit. If the store or the broker is external, the topic must be that
// of the store's outbox.
func (tx *Tx) Publish(topic string, data any, options ...PublishOption) {
	metadata := metadataOf(options)
	metadata[metadataPubSub] = cmp.Or(metadata[metadataPubSub], tx.state.client.config.PubSub)
	tx.add(operationPublish, topic, data, metadata)
}

// Key returns an idempotency key for an outgoing call, which is the same in every attempt. Give each
// call its own name. Key panics in [Transact], which has no id to derive a key from.
func (tx *Tx) Key(name string) string {
	if tx.id == "" {
		panic("outrigger: Tx.Key needs a transaction with an id; use Once instead of Transact")
	}
	return digest(tx.id + "\n" + name)
}

func (tx *Tx) add(kind, key string, value any, metadata map[string]string) {
	item, err := newItem(key, value, metadata)
	tx.mutex.Lock()
	defer tx.mutex.Unlock()
	if tx.ended {
		panic("outrigger: a transaction was used after its function had returned")
	}
	operation := wire.Operation{Operation: kind, Request: item}
	if kind == operationPublish {
		tx.events = append(tx.events, operation)
	} else {
		tx.writes[key] = operation
		if seen, ok := tx.reads[key]; ok {
			err = cmp.Or(err, guard(item, seen))
		}
	}
	tx.err = cmp.Or(tx.err, err)
}

func (tx *Tx) read(ctx context.Context, key string) (rawEntry, error) {
	tx.mutex.Lock()
	defer tx.mutex.Unlock()
	if write, ok := tx.writes[key]; ok {
		if write.Operation == operationDelete {
			return rawEntry{Key: key}, nil
		}
		return rawEntry{Key: key, Value: write.Request.Value, Found: true}, nil
	}
	if seen, ok := tx.reads[key]; ok {
		return seen, nil
	}
	seen, err := tx.state.readLatest(ctx, key)
	if err != nil {
		tx.err = cmp.Or(tx.err, err)
		return rawEntry{}, err
	}
	tx.reads[key] = seen
	return seen, nil
}

// end returns what is to be committed.
func (tx *Tx) end() ([]wire.Operation, error) {
	tx.mutex.Lock()
	defer tx.mutex.Unlock()
	tx.ended = true
	var operations []wire.Operation
	// `outrigger simulate` recognizes a transaction by its first key, so the order must not be random.
	for _, key := range slices.Sorted(maps.Keys(tx.writes)) {
		operations = append(operations, tx.writes[key])
	}
	return append(operations, tx.events...), tx.err
}

// commit applies operations, unless the store's inbox has the id already.
func (s *State) commit(ctx context.Context, id string, operations []wire.Operation) (duplicate bool, err error) {
	return s.commitWith(ctx, id, operations, map[string]string{})
}

// commitWith is commit with further metadata.
func (s *State) commitWith(ctx context.Context, id string, operations []wire.Operation, metadata map[string]string) (duplicate bool, err error) {
	if id == "" && len(operations) == 0 {
		return false, nil
	}
	if s.client.config.SkipOutbox {
		metadata[metadataSkipOutbox] = "true"
	}
	if id != "" {
		metadata["inboxId"] = id
	}
	body := wire.ExecuteStateTransactionBody{Operations: operations, Metadata: metadata}
	got, err := s.write(ctx, request{route: wire.ExecuteStateTransaction(s.store), body: body})
	return got.header.Get(headerAlreadyDone) != "", err
}
