// SQL Server.

package repair

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"
	"strings"

	"github.com/dapr/components-contrib/state"
	mssql "github.com/microsoft/go-mssqldb"
)

const (
	sqlServerDuplicateKey = 2601
	// The component's procedure throws 2601 for a conflict, a number that THROW does not allow.
	sqlServerInvalidThrow = 35100
)

type sqlServer struct {
	ruled
	hasStringKeys bool
}

func newSQLServerV1(store state.Store) state.Store {
	return &sqlServer{ruled: ruled{store, []rule{withoutEndlessTTL, onlyText, plainIfTagged}, isSQLServerConflict}}
}

func newSQLServerV2(store state.Store) state.Store {
	return &sqlServer{ruled: ruled{store, []rule{withoutEndlessTTL, plainIfTagged}, isSQLServerConflict}}
}

func (s *sqlServer) Init(ctx context.Context, settings state.Metadata) error {
	keyType, _ := settings.GetProperty("keyType")
	s.hasStringKeys = keyType == "" || keyType == "string"
	return s.Store.Init(ctx, settings)
}

func (s *sqlServer) Set(ctx context.Context, request *state.SetRequest) error {
	return s.Multi(ctx, transactionOf(*request))
}

// Multi makes the first writes of a key take turns. The component checks without a lock that the key is absent, and then
// overwrites a rival. A row that is written and deleted in the same transaction stays locked until the commit.
func (s *sqlServer) Multi(ctx context.Context, request *state.TransactionalStateRequest) error {
	var locks []string
	for _, operation := range request.Operations {
		if set, ok := operation.(state.SetRequest); ok && isInsert(set) && s.hasStringKeys {
			locks = append(locks, fmt.Sprintf("||lock||%08x", crc32.ChecksumIEEE([]byte(strings.ToLower(set.Key)))))
		}
	}
	slices.Sort(locks) // One order for all avoids deadlocks.
	var locking []state.TransactionalStateOperation
	for _, key := range locks {
		locking = append(locking, state.SetRequest{Key: key, Value: json.RawMessage("{}")}, state.DeleteRequest{Key: key})
	}
	return s.ruled.Multi(ctx, transactionOf(append(locking, request.Operations...)...))
}

// plainIfTagged leads a write with an etag to the branch of the procedure that is one atomic statement.
func plainIfTagged(request *state.SetRequest) error {
	if request.HasETag() {
		request.Options.Concurrency = ""
	}
	return nil
}

func isSQLServerConflict(err error) bool {
	failure, ok := errors.AsType[mssql.Error](err)
	return ok && slices.ContainsFunc(append(failure.All, failure), func(one mssql.Error) bool {
		return one.Number == sqlServerDuplicateKey || one.Number == sqlServerInvalidThrow
	})
}
