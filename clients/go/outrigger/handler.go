package outrigger

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net/http"

	"outrigger.dev/outrigger.git/clients/go/internal/exactjson"
)

// maxRequestBytes limits the memory that one request takes. The runtime does not limit calls.
const maxRequestBytes = 64 << 20

const missingInboxID = "this handler needs the header Outrigger-Inbox-Id: call it through the runtime, " +
	"send an Idempotency-Key, and switch idempotency keys on for this app"

// Handle adds a JSON handler under a pattern of http.ServeMux, such as "GET /accounts/{customer}".
//
// An empty body is the zero value of In, and a body that does not fit In gets 400. [Reject] gives its
// status and message. Any other error is logged with log/slog, and gives 500.
func Handle[In, Out any](app *App, pattern string, handler func(context.Context, In) (Out, error)) {
	app.mux.HandleFunc(pattern, withBody(func(ctx context.Context, body []byte) (any, error) {
		input, err := decodeInput[In](body)
		if err != nil {
			return nil, err
		}
		return handler(ctx, input)
	}))
}

// HandleOnce is like [Handle], and runs the handler in [Once]. So a request has its effect once, however
// often it is retried. Callers must send an Idempotency-Key, and the app's Configuration needs
// `idempotency: {onInterruption: repeat}`.
func HandleOnce[In, Out any](app *App, pattern string, handler func(context.Context, *Tx, In) (Out, error)) {
	serve := withBody(func(ctx context.Context, body []byte) (any, error) {
		id := RequestFrom(ctx).Header.Get(headerInboxID)
		return app.state.once(ctx, id, func(tx *Tx) (any, error) {
			// Each attempt gets its own input, in case the handler changes it.
			input, err := decodeInput[In](body)
			if err != nil {
				return nil, err
			}
			return handler(ctx, tx, input)
		})
	})
	app.mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.Header.Get(headerInboxID) != "":
			serve(w, r)
		case r.Header.Get(headerSagaID) != "": // A saga would take a 4xx for a business refusal.
			writeProblem(w, http.StatusInternalServerError, missingInboxID)
		default:
			writeProblem(w, http.StatusBadRequest, missingInboxID)
		}
	})
}

func decodeInput[In any](body []byte) (In, error) {
	input, err := exactjson.Decode[In](body)
	if err != nil {
		return input, RejectWithStatus(http.StatusBadRequest, "invalid body: "+err.Error())
	}
	return input, nil
}

func withBody(serve func(context.Context, []byte) (any, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		var result any
		body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxRequestBytes))
		if tooLarge, ok := errors.AsType[*http.MaxBytesError](err); ok {
			err = RejectWithStatus(http.StatusRequestEntityTooLarge, tooLarge.Error())
		} else if err == nil {
			result, err = serve(r.Context(), body)
		}
		respond(w, r, result, err)
	}
}

func respond(w http.ResponseWriter, r *http.Request, result any, err error) {
	var body []byte
	if err == nil {
		body, err = encode(result)
	}
	if err == nil {
		writeJSON(w, http.StatusOK, body)
	} else if rejected := rejectionIn(err); rejected != nil {
		writeProblem(w, rejected.Status, rejected.Message)
	} else {
		// Even a 4xx of the runtime or of a callee becomes 500, since a 4xx promises that nothing was done.
		// The details stay in the log, because the caller may be anyone.
		slog.ErrorContext(r.Context(), "outrigger: a handler failed", "path", r.URL.Path, "error", err)
		writeProblem(w, http.StatusInternalServerError, "the handler failed; the app's log has the reason")
	}
}

func writeProblem(w http.ResponseWriter, status int, message string) {
	body, _ := encode(map[string]string{"message": message}) // strings always encode
	writeJSON(w, status, body)
}

func writeJSON(w http.ResponseWriter, status int, body []byte) {
	w.Header().Set("Content-Type", contentTypeJSON)
	w.WriteHeader(status)
	_, _ = w.Write(body) // A caller that has gone cannot be told.
}
