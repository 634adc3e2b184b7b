package outrigger

import (
	"cmp"
	"context"
	"encoding/json"

	"outrigger.dev/outrigger.git/clients/go/internal/wire"
)

// The runtime lets a key with this prefix expire with its inbox id.
const receiptPrefix = "outrigger-receipt:"

// receipt is the outcome of an id. The clients of all languages share its form.
type receipt struct {
	Result   json.RawMessage `json:"result,omitempty"`
	Rejected *refusal        `json:"rejected,omitempty"`
}

type refusal struct {
	Status  int    `json:"status"`
	Message string `json:"message"`
}

// Once is like [Transact], but of all attempts with one id, only one commits. Its result is stored as
// JSON in the same commit, and every attempt returns that result. So after an error, retry with the same id.
//
// If the function returns [Reject], its writes are discarded, and the refusal is the outcome of every
// attempt. Any other error records nothing.
//
// An id is remembered for a week.
func Once[T any](ctx context.Context, state *State, id string, run func(context.Context, *Tx) (T, error)) (T, error) {
	result, err := state.once(ctx, id, func(tx *Tx) (any, error) {
		return run(ctx, tx)
	})
	if err != nil {
		var zero T
		return zero, err
	}
	return decode[T](result, "the result of "+id)
}

func (s *State) once(ctx context.Context, id string, run func(*Tx) (any, error)) (json.RawMessage, error) {
	if err := checkName("an id", id); err != nil {
		return nil, err
	}
	var retries backoff
	for duplicate := false; ; {
		stored, err := s.readLatest(ctx, receiptPrefix+id)
		switch {
		case err != nil:
			return nil, err
		case stored.Found:
			return outcomeOf(stored.Value)
		case duplicate:
			return nil, errorf("%q was committed before, but its result is unknown because it has no receipt", id)
		}

		operations, outcome, err := attempt(newTx(s, id), run)
		if err != nil {
			return nil, err
		}
		operations = append(operations, saveReceipt(id, outcome))
		if duplicate, err = s.commit(ctx, id, operations); err != nil {
			if err = retries.afterFailure(ctx, err); err != nil {
				return nil, err
			}
		} else if !duplicate {
			return outcomeOf(outcome)
		}
	}
}

func saveReceipt(id string, outcome json.RawMessage) wire.Operation {
	return wire.Operation{Operation: operationUpsert, Request: &wire.SaveStateItem{
		Key:      receiptPrefix + id,
		Value:    outcome,
		Metadata: map[string]string{metadataSkipOutbox: "true"},
		Options:  &wire.WriteOptions{Concurrency: ifAbsent},
	}}
}

// attempt runs the function, and returns its effects and its encoded receipt.
func attempt(tx *Tx, run func(*Tx) (any, error)) ([]wire.Operation, json.RawMessage, error) {
	result, err := run(tx)
	operations, failure := tx.end()
	// The failure comes first: a refusal that rests on a failed read must not become final.
	err = cmp.Or(failure, err)
	var outcome receipt
	if rejected := rejectionIn(err); rejected != nil && rejected.isFinal() {
		operations, err = nil, nil
		outcome.Rejected = &refusal{rejected.Status, rejected.Message}
	} else if err == nil {
		outcome.Result, err = encode(result)
	}
	if err != nil {
		return nil, nil, err
	}
	encoded, err := encode(outcome)
	return operations, encoded, err
}

func outcomeOf(encoded json.RawMessage) (json.RawMessage, error) {
	outcome, err := decode[receipt](encoded, "a receipt")
	switch {
	case err != nil:
		return nil, err
	case outcome.Rejected != nil:
		return nil, RejectWithStatus(outcome.Rejected.Status, outcome.Rejected.Message)
	case outcome.Result == nil:
		return nil, errorf("a receipt has neither a result nor a rejection")
	}
	return outcome.Result, nil
}
