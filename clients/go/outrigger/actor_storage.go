package outrigger

// This file has the keys, reminders and timers of one actor. All client libraries store them in the same form.
//
// The runtime cannot commit a reminder together with state. So each reminder or timer gets a unique
// id and is registered first. Then the key "schedule", which lists the ids that count, is saved with
// the state. A call for any other id is ignored, so a failed turn neither adds nor loses a reminder.

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"time"

	"outrigger.dev/outrigger.git/clients/go/internal/wire"
)

const (
	actorStateKey      = "state"
	actorScheduleKey   = "schedule"
	actorReceiptPrefix = "receipt:"
	// As long as the runtime remembers the id of a transaction.
	actorReceiptSeconds = 7 * 24 * 60 * 60
	// Without a policy, the runtime gives a reminder up after three retries.
	reminderRetryInterval = `"10s"`
)

// actorReceipt is the outcome of a method.
type actorReceipt struct {
	Result   json.RawMessage `json:"result,omitempty"`
	Rejected *actorRefusal   `json:"rejected,omitempty"`
}

type actorRefusal struct {
	Status  int    `json:"status"`
	Message string `json:"message"`
}

// registration is an entry of the schedule. ID is the name that the runtime knows.
type registration struct {
	ID      string `json:"id"`
	IsTimer bool   `json:"isTimer"`
}

// firing is the data of a reminder or a timer.
type firing struct {
	Name      string            `json:"name"`
	Method    string            `json:"method"`
	Arguments []json.RawMessage `json:"arguments"`
	Repeats   bool              `json:"repeats"`
}

type actorStorage struct {
	client        *Client
	actorType, id string
}

// get returns no bytes for a missing key.
func (s actorStorage) get(ctx context.Context, key string) (json.RawMessage, error) {
	got, err := s.client.send(ctx, request{route: wire.GetActorState(s.actorType, s.id, key)})
	return got.body, err
}

// save writes all of the values, or none.
func (s actorStorage) save(ctx context.Context, values map[string]any) error {
	var operations []wire.ExecuteActorStateTransactionItem
	for key, value := range values {
		encoded, err := encode(value)
		if err != nil {
			return err
		}
		change := &wire.ActorChange{Key: key, Value: encoded}
		if strings.HasPrefix(key, actorReceiptPrefix) {
			change.Metadata = map[string]string{"ttlInSeconds": strconv.Itoa(actorReceiptSeconds)}
		}
		operations = append(operations, wire.ExecuteActorStateTransactionItem{Operation: "upsert", Request: change})
	}
	_, err := s.client.send(ctx, request{route: wire.ExecuteActorStateTransaction(s.actorType, s.id), body: operations})
	return err
}

func (s actorStorage) register(ctx context.Context, name string, planned *plan) (registration, error) {
	id := fmt.Sprintf("%s-%016x%016x", planned.method, rand.Uint64(), rand.Uint64())
	repeats := planned.Every > 0
	data, err := encode(firing{name, planned.method, []json.RawMessage{planned.argument}, repeats})
	if err != nil {
		return registration{}, err
	}
	body := wire.RegisterActorReminderBody{DueTime: seconds(planned.After) + "s", Data: data}
	if repeats {
		// A shorter period would be rounded to zero, which means one call.
		body.Period = seconds(max(planned.Every, time.Millisecond)) + "s"
	}
	route := wire.RegisterActorTimer
	if !planned.isTimer {
		route = wire.RegisterActorReminder
		body.FailurePolicy = &wire.FailurePolicy{Constant: &wire.ConstantRetries{Interval: json.RawMessage(reminderRetryInterval)}}
	}
	_, err = s.client.send(ctx, request{route: route(s.actorType, s.id, id), body: body})
	return registration{id, planned.isTimer}, err
}

func (s actorStorage) unregister(ctx context.Context, ended registration) {
	route := wire.UnregisterActorReminder
	if ended.IsTimer {
		route = wire.UnregisterActorTimer
	}
	// This only tidies up: the schedule no longer lists the id, so its next call ends it.
	_, _ = s.client.send(ctx, request{route: route(s.actorType, s.id, ended.ID)})
}
