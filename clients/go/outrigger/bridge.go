// What the package workflow needs of a client: raw requests, and the transaction of a step.

package outrigger

import (
	"cmp"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"net/url"

	"outrigger.dev/outrigger.git/clients/go/internal/bridge"
	"outrigger.dev/outrigger.git/clients/go/internal/wire"
)

const (
	stepIDPrefix         = "step-"
	metadataWorkflowStep = "workflowStep"
)

func init() {
	bridge.RuntimeOf = func(client any) bridge.Runtime { return bridged{client.(*Client)} }
	bridge.Refusal = func(err error) (string, bool, bool) {
		if rejected := rejectionIn(err); rejected != nil {
			return rejected.Message, rejected.isFinal(), true
		}
		return "", false, false
	}
}

type bridged struct{ client *Client }

func (b bridged) Send(ctx context.Context, route wire.Route, query url.Values, body any) ([]byte, error) {
	got, err := b.client.send(ctx, request{route: route, query: query, body: body})
	return got.body, err
}

func (b bridged) Open(ctx context.Context, route wire.Route, body any) (io.ReadCloser, error) {
	outgoing, err := b.client.prepare(ctx, request{route: route, body: body})
	if err != nil {
		return nil, err
	}
	incoming, err := b.client.transport.RoundTrip(outgoing.WithContext(ctx))
	if err != nil {
		return nil, errorf("no response from the runtime at %s: %w", outgoing.URL.Host, err)
	}
	if incoming.StatusCode != http.StatusOK {
		defer incoming.Body.Close()
		problem, _ := io.ReadAll(incoming.Body) // The status alone says enough.
		return nil, errorOf(response{incoming.StatusCode, incoming.Header, problem})
	}
	return incoming.Body, nil
}

// TransactStep, unlike Once, stores no refusal, so that an operator can retry the step.
func (b bridged) TransactStep(ctx context.Context, key string, token func() string, run func(any) (json.RawMessage, error)) (json.RawMessage, error) {
	// Whether a cancelled attempt may still commit is for the runtime to say, which knows its token.
	ctx = context.WithoutCancel(ctx)
	state, id := b.client.State(), stepIDPrefix+key
	stored, err := state.readLatest(ctx, receiptPrefix+id)
	if err != nil {
		return nil, err
	}
	if !stored.Found {
		result, failure := state.commitStep(ctx, id, token, run)
		if failure == nil {
			return result, nil
		}
		// Its commit may have happened after all, or that of an attempt which was thought lost.
		if stored, err = state.readLatest(ctx, stored.Key); err != nil || !stored.Found {
			return nil, cmp.Or(err, failure)
		}
	}
	return outcomeOf(stored.Value)
}

// commitStep runs a function until it has no conflict. It fails if another attempt has committed.
func (s *State) commitStep(ctx context.Context, id string, token func() string, run func(any) (json.RawMessage, error)) (json.RawMessage, error) {
	var retries backoff
	for {
		tx := newTx(s, id)
		result, err := run(tx)
		operations, failure := tx.end()
		if err = cmp.Or(failure, err); err != nil {
			return nil, err
		}
		outcome, err := encode(receipt{Result: result})
		if err != nil {
			return nil, err
		}
		operations = append(operations, saveReceipt(id, outcome))
		duplicate, err := s.commitWith(ctx, id, operations, map[string]string{metadataWorkflowStep: token()})
		if duplicate {
			return nil, errorf("the step was committed before, but it has no receipt")
		}
		if err == nil {
			return result, nil
		}
		if err = retries.afterFailure(ctx, err); err != nil {
			return nil, err
		}
	}
}
