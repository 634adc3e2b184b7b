// Package billing knows nothing of workflows.
package billing

import (
	"context"
	"database/sql"
	"net/http"
	"time"
)

var Invoices int

func DueDate() time.Time { return today().AddDate(0, 1, 0) } // chain: DueDate

func today() time.Time {
	return time.Now() // want: time.Now reads the clock
}

func Rate[T any](currency T) {
	http.Get("http://localhost/rates") // want: http.Get uses the network
}

// Querier is what a generator of queries declares.
type Querier interface {
	ExecContext(context.Context, string, ...any) (sql.Result, error)
}

type Ledger struct{ db Querier }

func NewLedger(db Querier) (*Ledger, error) { return &Ledger{db: db}, nil }

func (l *Ledger) Book() {
	l.db.ExecContext(context.Background(), "INSERT") // want: sql.DB.ExecContext uses a database
}

// Audit is called only by a step.
func (l *Ledger) Audit() { l.db.ExecContext(context.Background(), "SELECT") }

type Cache struct{ entries map[string]int }

func (c Cache) Get(key string) int { return c.entries[key] }

func (c Cache) Remember(key string) { c.set(key, 1) }

func (c Cache) set(key string, value int) { c.entries[key] = value }

func (c Cache) Emptied() Cache {
	c.entries = nil
	return c
}
