package outrigger

import (
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"math"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"outrigger.dev/outrigger.git/clients/go/internal/wire"
)

// After first-write, Redis would refuse all writes to the key that have no etag.
const ifAbsent = "if-absent"

// State is a state store. It is safe for concurrent use.
type State struct {
	client    *Client
	store     string
	lock      *Lock
	onPending Pending
}

// State returns the client's default state store.
func (c *Client) State() *State {
	return &State{client: c, store: c.config.StateStore}
}

// Store returns another state store, with the same fence and the same handling of pending keys.
func (s *State) Store(name string) *State {
	other := *s
	other.store = name
	return &other
}

// Pending says what a request does with a key that a saga has marked with a semantic lock.
type Pending string

// By default, a request proceeds.
const (
	// PendingFail fails with the code ERR_STATE_PENDING.
	PendingFail Pending = "fail"
	// PendingWait waits until the key is free.
	PendingWait Pending = "wait"
)

// OnPending returns a view of the store that heeds semantic locks. The handler of a saga's step is
// not held up by the marks of its own saga.
func (s *State) OnPending(action Pending) *State {
	other := *s
	other.onPending = action
	return &other
}

// Entry is a key with its value.
type Entry[T any] struct {
	Key   string
	Value T
	// ETag identifies the write of this value.
	ETag string
	// Found is false if the key is absent.
	Found bool
}

type rawEntry = Entry[json.RawMessage]

func decodeEntry[T any](raw rawEntry) (Entry[T], error) {
	value, err := decode[T](raw.Value, "the value of "+raw.Key)
	return Entry[T]{raw.Key, value, raw.ETag, raw.Found}, err
}

// Reader is a [*State] or a [*Tx].
type Reader interface {
	read(ctx context.Context, key string) (rawEntry, error)
}

// Get returns the value of a key, or the zero value if the key is absent.
func Get[T any](ctx context.Context, from Reader, key string) (T, error) {
	entry, err := Lookup[T](ctx, from, key)
	return entry.Value, err
}

// Lookup is like [Get], and also returns the etag and whether the key exists.
func Lookup[T any](ctx context.Context, from Reader, key string) (Entry[T], error) {
	raw, err := from.read(ctx, key)
	if err != nil {
		return Entry[T]{}, err
	}
	return decodeEntry[T](raw)
}

// WriteOption changes how a value is written.
type WriteOption func(metadata map[string]string)

// WithTTL lets a value expire. The time is rounded up to whole seconds, and is at least a second.
// A later write without this option removes the expiry.
func WithTTL(ttl time.Duration) WriteOption {
	return func(metadata map[string]string) {
		metadata["ttlInSeconds"] = strconv.FormatFloat(max(math.Ceil(ttl.Seconds()), 1), 'f', 0, 64)
	}
}

// Put sets a key, whatever value it has.
func (s *State) Put(ctx context.Context, key string, value any, options ...WriteOption) error {
	return s.save(ctx, key, value, nil, options)
}

// Create sets a key that is absent. Otherwise it fails with [ErrConflict].
func (s *State) Create(ctx context.Context, key string, value any, options ...WriteOption) error {
	return s.save(ctx, key, value, &rawEntry{}, options)
}

// PutIfMatch sets a key that still has this etag. Otherwise it fails with [ErrConflict].
// The etag of an absent key is "".
func (s *State) PutIfMatch(ctx context.Context, key, etag string, value any, options ...WriteOption) error {
	return s.save(ctx, key, value, &rawEntry{ETag: etag, Found: etag != ""}, options)
}

// Delete removes a key, if it exists.
func (s *State) Delete(ctx context.Context, key string) error {
	return s.delete(ctx, key, nil)
}

// DeleteIfMatch removes a key that still has this etag. Otherwise it fails with [ErrConflict].
func (s *State) DeleteIfMatch(ctx context.Context, key, etag string) error {
	if err := checkName("an etag", etag); err != nil {
		return err
	}
	return s.delete(ctx, key, http.Header{"If-Match": {etag}})
}

// Update replaces a value with the result of change, and returns that result. An absent key has the
// zero value. After a conflict, change runs again, up to 50 times in all.
func Update[T any](ctx context.Context, state *State, key string, change func(T) (T, error), options ...WriteOption) (T, error) {
	var zero T
	var retries backoff
	for {
		seen, err := state.readLatest(ctx, key)
		if err != nil {
			return zero, err
		}
		entry, err := decodeEntry[T](seen)
		if err != nil {
			return zero, err
		}
		value, err := change(entry.Value)
		if err != nil {
			return zero, err
		}
		if err = state.save(ctx, key, value, &seen, options); err == nil {
			return value, nil
		}
		if err = retries.afterFailure(ctx, err); err != nil {
			return zero, err
		}
	}
}

func (s *State) read(ctx context.Context, key string) (rawEntry, error) {
	if s.lock != nil { // A holder must see what the one before it wrote.
		return s.readLatest(ctx, key)
	}
	return s.get(ctx, key, nil)
}

// readLatest bypasses caches and replicas, for a read that a decision rests on.
func (s *State) readLatest(ctx context.Context, key string) (rawEntry, error) {
	return s.get(ctx, key, url.Values{"consistency": {"strong"}})
}

func (s *State) get(ctx context.Context, key string, query url.Values) (rawEntry, error) {
	if err := checkName("a key", key); err != nil {
		return rawEntry{}, err
	}
	got, err := s.send(ctx, request{route: wire.GetState(s.store, key), query: query})
	return rawEntry{key, got.body, got.header.Get("ETag"), got.status == http.StatusOK}, err
}

func (s *State) save(ctx context.Context, key string, value any, seen *rawEntry, options []WriteOption) error {
	item, err := newItem(key, value, metadataOf(options))
	if err == nil && seen != nil {
		err = guard(item, *seen)
	}
	if err == nil {
		_, err = s.write(ctx, request{route: wire.SaveState(s.store), body: []*wire.SaveStateItem{item}})
	}
	return err
}

func (s *State) delete(ctx context.Context, key string, header http.Header) error {
	if err := checkName("a key", key); err != nil {
		return err
	}
	_, err := s.write(ctx, request{route: wire.DeleteState(s.store, key), header: header})
	return err
}

// write is send with the fence of the lock, if there is one.
func (s *State) write(ctx context.Context, r request) (response, error) {
	if s.lock == nil {
		return s.send(ctx, r)
	}
	header := http.Header{headerFence: {s.lock.Fence()}}
	maps.Copy(header, r.header)
	r.header = header
	got, err := s.send(ctx, r)
	if details(err).Code == codeStateFenced {
		s.lock.lose(err)
	}
	return got, err
}

// send makes a request with the metadata for semantic locks.
func (s *State) send(ctx context.Context, r request) (response, error) {
	if s.onPending != "" {
		metadata := map[string]string{"onPending": string(s.onPending)}
		if served := RequestFrom(ctx); served != nil && served.Header.Get(headerSagaID) != "" {
			metadata["sagaId"] = served.Header.Get(headerSagaID)
		}
		maps.Copy(metadata, r.metadata)
		r.metadata = metadata
	}
	return s.client.send(ctx, r)
}

func newItem(key string, value any, metadata map[string]string) (*wire.SaveStateItem, error) {
	data, err := encode(value)
	return &wire.SaveStateItem{Key: key, Value: data, Metadata: metadata}, cmp.Or(checkName("a key or topic", key), err)
}

// guard lets a write happen only while its key is as it was seen.
func guard(item *wire.SaveStateItem, seen rawEntry) error {
	if seen.Found && seen.ETag == "" {
		return errorf("cannot change %q safely, because its store has no etags", item.Key)
	}
	item.ETag = seen.ETag
	if seen.ETag == "" {
		item.Options = &wire.WriteOptions{Concurrency: ifAbsent}
	}
	return nil
}

func metadataOf[Option ~func(map[string]string)](options []Option) map[string]string {
	metadata := map[string]string{}
	for _, apply := range options {
		apply(metadata)
	}
	return metadata
}
