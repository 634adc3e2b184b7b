// The app that the shared scenarios in clients/scenarios run against. With the argument "worker", it
// runs their workflows instead.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"log"
	"net/http"
	"os"

	"outrigger.dev/outrigger.git/clients/go/outrigger"
)

var (
	client = outrigger.NewClient(outrigger.Config{})
	state  = client.State()
)

type object = map[string]any

func main() {
	if len(os.Args) > 1 && os.Args[1] == "worker" {
		if err := runWorker(); err != nil {
			log.Fatal(err)
		}
		return
	}
	app := outrigger.NewApp(state)
	outrigger.HandleOnce(app, "POST /charge", charge)
	outrigger.HandleOnce(app, "POST /deposit", deposit)
	outrigger.HandleOnce(app, "POST /payout", payout)
	outrigger.HandleOnce(app, "POST /careless", careless)
	outrigger.Subscribe(app, "careless", carelessSubscriber)
	outrigger.Subscribe(app, "charged", countRevenue)
	outrigger.Project(app, ledger, projectBalance)
	outrigger.HostActor[Wallet](app)
	app.Mount("POST /wallet", route(applyOrder))
	for path, handler := range routes {
		app.Mount("POST "+path, handler)
	}
	if err := app.ListenAndServe(); err != nil {
		log.Fatal(err)
	}
}

// route is a plain handler that tells the scenarios the kind and the code of its error.
type route func(context.Context, input) (object, error)

func (handle route) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var in input
	if err := json.NewDecoder(r.Body).Decode(&in); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	result, err := handle(r.Context(), in)
	if err != nil {
		log.Print(err)
		w.WriteHeader(http.StatusInternalServerError)
		result = describe(err)
	}
	if err := json.NewEncoder(w).Encode(result); err != nil {
		log.Print(err)
	}
}

var kinds = map[error]string{
	outrigger.ErrConflict:    "conflict",
	outrigger.ErrLockLost:    "lock-lost",
	outrigger.ErrLockTimeout: "lock-timeout",
	outrigger.ErrSagaFailed:  "saga-failed",
	outrigger.ErrCallFailed:  "call-failed",
}

func describe(err error) object {
	result := object{"error": "runtime", "code": nil, "message": err.Error()}
	for kind, name := range kinds {
		if errors.Is(err, kind) {
			result["error"] = name
		}
	}
	if failure, ok := errors.AsType[*outrigger.Error](err); ok && failure.Code != "" {
		result["code"] = failure.Code
	}
	return result
}
