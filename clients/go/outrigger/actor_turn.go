package outrigger

// This file runs one turn of an actor.
//
// Each turn reads the state from the store, and gets a new instance. So memory can never be ahead of
// the store after a failure, nor behind it after a move.

import (
	"bytes"
	"context"
	"encoding/json"
	"log/slog"
	"net/http"
	"reflect"

	"outrigger.dev/outrigger.git/clients/go/internal/exactjson"
)

// actorTurn collects the effects of one call, and commits them together.
type actorTurn struct {
	actorStorage
	host   *actorHost
	writes map[string]any
	plans  map[string]*plan
	// schedule is nil until it is read.
	schedule map[string]registration
}

// call runs a method, unless a call with this id has been handled before. An empty id is none.
func (t *actorTurn) call(ctx context.Context, method reflect.Method, body []byte, callID string) (actorReceipt, error) {
	argument, err := argumentOf(method, body)
	if err != nil {
		return actorReceipt{}, RejectWithStatus(http.StatusBadRequest, "invalid argument: "+err.Error())
	}
	key := actorReceiptPrefix + callID
	if callID != "" {
		stored, err := t.get(ctx, key)
		if err != nil {
			return actorReceipt{}, err
		}
		if len(stored) > 0 {
			return decode[actorReceipt](stored, "the receipt")
		}
	}
	outcome, err := t.run(ctx, method, argument)
	if err != nil {
		return outcome, err
	}
	if callID != "" {
		t.writes[key] = outcome
	}
	return outcome, t.commit(ctx)
}

// fire runs a reminder or a timer, if it still counts.
func (t *actorTurn) fire(ctx context.Context, registrationID string, due firing) (goesOn bool, _ error) {
	if err := t.readSchedule(ctx); err != nil || t.schedule[due.Name].ID != registrationID {
		return false, err
	}
	method, exists := t.host.methods[due.Method]
	if !exists {
		return false, errorf("the actor has no method %q", due.Method)
	}
	var body []byte
	if len(due.Arguments) > 0 {
		body = due.Arguments[0]
	}
	argument, err := argumentOf(method, body)
	if err != nil {
		return false, errorf("the argument of %q no longer fits: %w", due.Name, err)
	}
	outcome, err := t.run(ctx, method, argument)
	if err != nil {
		return false, err
	}
	if outcome.Rejected != nil {
		slog.WarnContext(ctx, "outrigger: a reminder or timer was rejected", "actor", t.id, "name", due.Name, "reason", outcome.Rejected.Message)
	}
	if !due.Repeats {
		// In the same commit as the state, so that a duplicate is ignored.
		delete(t.schedule, due.Name)
		t.writes[actorScheduleKey] = t.schedule
	}
	return due.Repeats, t.commit(ctx)
}

// run runs a method. A final refusal is an outcome without effects, and not an error.
func (t *actorTurn) run(ctx context.Context, method reflect.Method, argument reflect.Value) (outcome actorReceipt, _ error) {
	stored, err := t.get(ctx, actorStateKey)
	if err != nil {
		return outcome, err
	}
	actor := t.host.create()
	if err := actor.activate(t.id, t.client, stored); err != nil {
		return outcome, err
	}
	before, err := actor.encodeState()
	if err != nil {
		return outcome, err
	}

	returned := method.Func.Call([]reflect.Value{reflect.ValueOf(actor), reflect.ValueOf(ctx), argument})
	if err, failed := returned[1].Interface().(error); failed {
		if refusal := rejectionIn(err); refusal != nil && refusal.isFinal() {
			return actorReceipt{Rejected: &actorRefusal{refusal.Status, refusal.Message}}, nil
		}
		return outcome, err
	}
	if err := actor.pending().err; err != nil {
		return outcome, err
	}

	after, err := actor.encodeState()
	if err != nil {
		return outcome, err
	}
	if !bytes.Equal(after, before) {
		t.writes[actorStateKey] = after
	}
	t.plans = actor.pending().plans
	outcome.Result, err = encode(returned[0].Interface())
	return outcome, err
}

func (t *actorTurn) commit(ctx context.Context) error {
	var ended []registration
	for name, planned := range t.plans {
		if err := t.readSchedule(ctx); err != nil {
			return err
		}
		if old, exists := t.schedule[name]; exists {
			ended = append(ended, old)
			delete(t.schedule, name)
		}
		if planned != nil {
			registered, err := t.register(ctx, name, planned)
			if err != nil {
				return err
			}
			t.schedule[name] = registered
		}
		t.writes[actorScheduleKey] = t.schedule
	}
	if len(t.writes) == 0 {
		return nil
	}
	// The runtime cannot tell the save of a turn that it has cut off from that of the next turn.
	if latest, _ := t.host.turns.Load(t.id); latest != t {
		return errorf("the turn was cut off, so its changes are not saved")
	}
	if err := t.save(ctx, t.writes); err != nil {
		return err
	}
	for _, old := range ended {
		t.unregister(ctx, old)
	}
	return nil
}

func (t *actorTurn) readSchedule(ctx context.Context) error {
	if t.schedule != nil {
		return nil
	}
	stored, err := t.get(ctx, actorScheduleKey)
	t.schedule = map[string]registration{}
	if err != nil || len(stored) == 0 {
		return err
	}
	return json.Unmarshal(stored, &t.schedule)
}

// argumentOf decodes the argument of a method. An empty body is the zero value.
func argumentOf(method reflect.Method, body []byte) (reflect.Value, error) {
	argument := reflect.New(method.Type.In(2))
	err := exactjson.DecodeInto(body, argument.Interface())
	return argument.Elem(), err
}
