package outrigger

// This file has the base of actor types, and finds their methods.

import (
	"context"
	"encoding/json"
	"reflect"
	"runtime"
	"strings"
	"time"
)

// Actor makes the struct that embeds it an actor type: an object with an id and a state, which handles
// one call at a time. The name of the struct is the name of the type. See [HostActor] and [CallActor].
//
// Callers can reach every exported method. Each has a pointer receiver and the form
// func(context.Context, In) (Out, error). Use struct{} for no argument or no result.
// Each call gets a new instance, so only State lasts.
type Actor[S any] struct {
	ID string
	// State is the zero value for a new actor. It is saved when a method returns no error.
	State S
	// Client is the client of the app.
	Client *Client

	effects actorEffects
}

// actorEffects is what a method asks for, apart from its state.
type actorEffects struct {
	// plans are by name. Nil cancels.
	plans map[string]*plan
	// err fails the call, even if the method returns no error.
	err error
}

// plan is a reminder or a timer that a method has asked for.
type plan struct {
	Schedule
	isTimer  bool
	method   string
	argument json.RawMessage
}

// Schedule says when a reminder or a timer is due. Without Every, there is one call.
type Schedule struct {
	After, Every time.Duration
}

// AnyActor is a pointer to a struct that embeds [Actor].
type AnyActor interface {
	activate(id string, client *Client, stored json.RawMessage) error
	encodeState() (json.RawMessage, error)
	pending() *actorEffects
}

func (a *Actor[S]) activate(id string, client *Client, stored json.RawMessage) (err error) {
	a.ID, a.Client, a.effects.plans = id, client, map[string]*plan{}
	a.State, err = decode[S](stored, "the actor's state")
	return err
}

func (a *Actor[S]) encodeState() (json.RawMessage, error) {
	state, err := encode(a.State)
	if err == nil {
		// A state that cannot be read back would make every later call fail.
		_, err = decode[S](state, "the actor's new state")
	}
	return state, err
}

func (a *Actor[S]) pending() *actorEffects { return &a.effects }

// Remind calls a method of the actor later, even after a restart, until the call succeeds. Give the
// method as (*Seat).Release. The reminder replaces the reminder or timer of the same name, and takes
// effect only if the state is saved.
func Remind[A AnyActor, In, Out any](actor A, name string, when Schedule, method func(A, context.Context, In) (Out, error), argument In) {
	actor.pending().add(name, plan{Schedule: when}, method, argument)
}

// StartTimer is like [Remind], but a timer is not retried, and ends when the actor is idle or moves.
func StartTimer[A AnyActor, In, Out any](actor A, name string, when Schedule, method func(A, context.Context, In) (Out, error), argument In) {
	actor.pending().add(name, plan{Schedule: when, isTimer: true}, method, argument)
}

// CancelScheduled ends the actor's reminder or timer of this name, if there is one and the state is saved.
func CancelScheduled(actor AnyActor, name string) {
	actor.pending().plans[name] = nil
}

func (e *actorEffects) add(name string, planned plan, method, argument any) {
	err := checkName("the name of a reminder or timer", name)
	if err == nil && planned.Every < 0 {
		err = errorf("the period of %q is negative", name)
	}
	if err == nil {
		_, planned.method, err = namesOf(method)
	}
	if err == nil {
		planned.argument, err = encode(argument)
	}
	if err != nil {
		e.err = err
		return
	}
	e.plans[name] = &planned
}

// namesOf returns the actor type and the name of a method expression, such as (*Seat).Hold.
func namesOf(method any) (actorType, name string, err error) {
	receiver := reflect.TypeOf(method).In(0)
	// Only the symbol, such as "main.(*Seat).Hold", tells which method a func value is.
	symbol := runtime.FuncForPC(reflect.ValueOf(method).Pointer()).Name()
	_, name, _ = strings.Cut(symbol, ").")
	if _, exists := receiver.MethodByName(name); !exists || receiver.Kind() != reflect.Pointer {
		return "", "", errorf("%s is not an exported method of %s with a pointer receiver", symbol, receiver)
	}
	return receiver.Elem().Name(), name, nil
}

// methodsOf returns the methods that callers can reach. It panics if one has another form.
func methodsOf(actor reflect.Type) map[string]reflect.Method {
	methods := map[string]reflect.Method{}
	for method := range actor.Methods() {
		form := method.Type
		takesOne := form.NumIn() == 3 && form.In(1) == reflect.TypeFor[context.Context]() && !form.IsVariadic()
		returnsOne := form.NumOut() == 2 && form.Out(1) == reflect.TypeFor[error]()
		if !takesOne || !returnsOne {
			panic(errorf("%s.%s must be a func(context.Context, In) (Out, error), or unexported", actor, method.Name))
		}
		methods[method.Name] = method
	}
	return methods
}
