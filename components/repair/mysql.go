// MySQL.

package repair

import (
	"context"
	"database/sql"
	"errors"
	"math/rand/v2"
	"time"

	"github.com/dapr/components-contrib/state"
	"github.com/go-sql-driver/mysql"
)

const (
	// The component has no limit and keeps two, so under load it connects for nearly every request.
	connectionsMax = 32
	idleTimeout    = time.Minute

	deadlockAttempts = 20
	deadlockPause    = 5 * time.Millisecond

	mysqlDuplicateKey = 1062
	mysqlDeadlock     = 1213
)

type mySQL struct {
	ruled
	db            *sql.DB
	deleteExpired string
}

func newMySQL(store state.Store) state.Store {
	isDuplicate := func(err error) bool { return errors.Is(err, &mysql.MySQLError{Number: mysqlDuplicateKey}) }
	return &mySQL{ruled: ruled{store, []rule{bytesUnlessExact(nil)}, isDuplicate}}
}

func (m *mySQL) Init(ctx context.Context, settings state.Metadata) error {
	if err := m.Store.Init(ctx, settings); err != nil {
		return err
	}
	m.db = *private[*sql.DB](m.Store, "db")
	m.db.SetMaxOpenConns(connectionsMax)
	m.db.SetMaxIdleConns(connectionsMax)
	m.db.SetConnMaxIdleTime(idleTimeout)
	// The component has checked the name.
	m.deleteExpired = "DELETE FROM " + *private[string](m.Store, "tableName") + " WHERE id = ? AND expiredate <= CURRENT_TIMESTAMP"
	return nil
}

func (m *mySQL) Set(ctx context.Context, request *state.SetRequest) error {
	return m.Multi(ctx, transactionOf(*request))
}

func (m *mySQL) Delete(ctx context.Context, request *state.DeleteRequest) error {
	return m.Multi(ctx, transactionOf(*request))
}

// Multi repeats what a deadlock has rolled back. The component's statements lock gaps, so even unrelated keys deadlock.
func (m *mySQL) Multi(ctx context.Context, request *state.TransactionalStateRequest) error {
	for attempt := 1; ; attempt++ {
		err := m.attempt(ctx, request)
		if attempt == deadlockAttempts || !errors.Is(err, &mysql.MySQLError{Number: mysqlDeadlock}) {
			return err
		}
		time.Sleep(rand.N(time.Duration(attempt) * deadlockPause))
	}
}

func (m *mySQL) attempt(ctx context.Context, request *state.TransactionalStateRequest) error {
	for _, operation := range request.Operations {
		// An expired row would block a first write until the hourly cleanup.
		if set, ok := operation.(state.SetRequest); ok && isInsert(set) {
			if _, err := m.db.ExecContext(ctx, m.deleteExpired, set.Key); err != nil {
				return err
			}
		}
	}
	return m.ruled.Multi(ctx, request)
}
