package outrigger

// This file serves Dapr's callbacks for actors.

import (
	"context"
	"io"
	"log/slog"
	"net/http"
	"reflect"
	"runtime/debug"
	"sync"
)

const (
	headerCallerAppID     = "Dapr-Caller-App-Id"
	headerCallerNamespace = "Dapr-Caller-Namespace"
	headerReminderCancel  = "X-Daprremindercancel"
)

// actorHost hosts one actor type.
type actorHost struct {
	client    *Client
	actorType string
	create    func() AnyActor
	methods   map[string]reflect.Method
	// turns has the latest *actorTurn of each actor that has one in progress, by id.
	turns sync.Map
}

// HostActor hosts the struct T, which embeds [Actor]: HostActor[Seat](app).
// It panics if an exported method has the wrong form, or if the type is already hosted.
func HostActor[T any, A interface {
	*T
	AnyActor
}](app *App) {
	host := &actorHost{
		client:    app.state.client,
		actorType: reflect.TypeFor[T]().Name(),
		create:    func() AnyActor { return A(new(T)) },
		methods:   methodsOf(reflect.TypeFor[A]()),
	}
	// Not before, so that an app without our actors can leave this route to Dapr's SDK.
	if len(app.actorTypes) == 0 {
		app.mux.HandleFunc("GET /dapr/config", func(w http.ResponseWriter, r *http.Request) {
			respond(w, r, map[string]any{"entities": app.actorTypes}, nil)
		})
	}
	app.actorTypes = append(app.actorTypes, host.actorType)
	path := "/actors/" + host.actorType + "/{id}"
	app.mux.HandleFunc("DELETE "+path, func(_ http.ResponseWriter, r *http.Request) {
		host.turns.Delete(r.PathValue("id"))
	})
	app.mux.HandleFunc("PUT "+path+"/method/{name}", host.asTurn(serveActorCall))
	app.mux.HandleFunc("PUT "+path+"/method/remind/{name}", host.asTurn(serveFiring))
	app.mux.HandleFunc("PUT "+path+"/method/timer/{name}", host.asTurn(serveFiring))
}

// turnEndpoint responds, unless it returns an error.
type turnEndpoint func(ctx context.Context, w http.ResponseWriter, turn *actorTurn, body []byte) error

func (h *actorHost) asTurn(serve turnEndpoint) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		id := r.PathValue("id")
		turn := &actorTurn{actorStorage: actorStorage{h.client, h.actorType, id}, host: h, writes: map[string]any{}}
		h.turns.Store(id, turn)
		defer h.turns.CompareAndDelete(id, turn)
		// After a panic, net/http would close the connection, which the runtime takes for a crash.
		defer func() {
			if reason := recover(); reason != nil {
				failTurn(w, r, errorf("panic: %v\n%s", reason, debug.Stack()))
			}
		}()

		body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxRequestBytes))
		if err == nil {
			// A turn outlasts its caller's patience. A save that is cut short has an unknown outcome.
			err = serve(context.WithoutCancel(r.Context()), w, turn, body)
		}
		if err != nil {
			failTurn(w, r, err)
		}
	}
}

func serveActorCall(ctx context.Context, w http.ResponseWriter, turn *actorTurn, body []byte) error {
	r := RequestFrom(ctx)
	method, exists := turn.host.methods[r.PathValue("name")]
	if !exists {
		writeProblem(w, http.StatusNotFound, "the actor has no such method")
		return nil
	}
	var callID string
	if key := r.Header.Get(headerIdempotencyKey); key != "" {
		// As in the runtime, each calling app and each method has keys of its own.
		callID = identity(r.Header.Get(headerCallerNamespace), r.Header.Get(headerCallerAppID), method.Name, key)
	}
	outcome, err := turn.call(ctx, method, body, callID)
	if err != nil {
		return err
	}
	if outcome.Rejected != nil {
		return RejectWithStatus(outcome.Rejected.Status, outcome.Rejected.Message)
	}
	writeJSON(w, http.StatusOK, outcome.Result)
	return nil
}

func serveFiring(ctx context.Context, w http.ResponseWriter, turn *actorTurn, body []byte) error {
	callback, err := decode[struct{ Data firing }](body, "the reminder")
	// Ending a reminder of Dapr's SDK, which has other data, would lose it without a word.
	if err != nil || callback.Data.Name == "" || callback.Data.Method == "" {
		return errorf("this library has not set the reminder")
	}
	goesOn, err := turn.fire(ctx, RequestFrom(ctx).PathValue("name"), callback.Data)
	if err == nil && !goesOn {
		w.Header().Set(headerReminderCancel, "true")
	}
	return err
}

func failTurn(w http.ResponseWriter, r *http.Request, err error) {
	if refusal := rejectionIn(err); refusal != nil {
		// The refusal's own status is in the body, since the runtime takes a 404 for a missing method.
		body, _ := encode(actorReceipt{Rejected: &actorRefusal{refusal.Status, refusal.Message}}) // always encodes
		writeJSON(w, http.StatusUnprocessableEntity, body)
		return
	}
	slog.ErrorContext(r.Context(), "outrigger: an actor failed", "path", r.URL.Path, "error", err)
	writeProblem(w, http.StatusInternalServerError, "the actor failed; the app's log has the reason")
}
