// SQL Server.

package repair

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"reflect"
	"slices"
	"strings"

	"github.com/dapr/components-contrib/state"
	mssql "github.com/microsoft/go-mssqldb"
	"google.golang.org/grpc/codes"

	"outrigger.dev/outrigger.git/components/protocol"
)

const (
	sqlServerDuplicateKey = 2601
	// The component's procedure throws 2601 for a conflict, a number that THROW does not allow.
	sqlServerInvalidThrow = 35100
)

type sqlServer struct {
	ruled
	hasStringKeys bool
	hasExactKeys  bool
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
	allowed, _ := settings.GetProperty(allowInexactKeys)
	s.hasExactKeys = s.hasStringKeys && allowed != "true"
	if err := s.Store.Init(ctx, settings); err != nil || !s.hasExactKeys {
		return err
	}
	const describe = `SELECT COLLATION_NAME, CHARACTER_MAXIMUM_LENGTH FROM INFORMATION_SCHEMA.COLUMNS
		WHERE TABLE_SCHEMA = @SchemaName AND TABLE_NAME = @TableName AND COLUMN_NAME = 'Key'`
	db, column := sqlServerTable(s.Store)
	row := db.QueryRowContext(ctx, describe, sql.Named("SchemaName", column.schema), sql.Named("TableName", column.table))
	if err := row.Scan(&column.collation, &column.length); err != nil {
		return fmt.Errorf("cannot read the collation of the keys (%s skips this check): %w", allowInexactKeys, err)
	}
	return column.requireExact()
}

type keyColumn struct {
	schema    string
	table     string
	collation string
	length    int
}

func sqlServerTable(store state.Store) (*sql.DB, keyColumn) {
	settings := reflect.ValueOf(store).Elem().FieldByName("metadata")
	column := keyColumn{schema: settings.FieldByName("SchemaName").String(), table: settings.FieldByName("TableName").String()}
	return *private[*sql.DB](store, "db"), column
}

func (c keyColumn) requireExact() error {
	if strings.Contains(c.collation, "_BIN") {
		return nil
	}
	alter := fmt.Sprintf("SET XACT_ABORT ON; BEGIN TRANSACTION; ALTER TABLE [%[1]s].[%[2]s] DROP CONSTRAINT PK_%[2]s; "+
		"ALTER TABLE [%[1]s].[%[2]s] ALTER COLUMN [Key] NVARCHAR(%[3]d) COLLATE Latin1_General_100_BIN2 NOT NULL; "+
		"ALTER TABLE [%[1]s].[%[2]s] ADD CONSTRAINT PK_%[2]s PRIMARY KEY ([Key]); COMMIT", c.schema, c.table, c.length)
	return inexactKeys(c.collation, alter)
}

// checkKey refuses trailing spaces, which every collation ignores.
func (s *sqlServer) checkKey(key string) error {
	if s.hasExactKeys && strings.HasSuffix(key, " ") {
		return protocol.Refuse(codes.InvalidArgument, "this store cannot hold a key that ends with a space")
	}
	return nil
}

func (s *sqlServer) Get(ctx context.Context, request *state.GetRequest) (*state.GetResponse, error) {
	if err := s.checkKey(request.Key); err != nil {
		return nil, err
	}
	return s.Store.Get(ctx, request)
}

func (s *sqlServer) Delete(ctx context.Context, request *state.DeleteRequest) error {
	if err := s.checkKey(request.Key); err != nil {
		return err
	}
	return s.Store.Delete(ctx, request)
}

func (s *sqlServer) Set(ctx context.Context, request *state.SetRequest) error {
	return s.Multi(ctx, transactionOf(*request))
}

// Multi makes the first writes of a key take turns. The component checks without a lock that the key is absent, and then
// overwrites a rival. A row that is written and deleted in the same transaction stays locked until the commit.
func (s *sqlServer) Multi(ctx context.Context, request *state.TransactionalStateRequest) error {
	var locks []string
	for _, operation := range request.Operations {
		if err := s.checkKey(operation.GetKey()); err != nil {
			return err
		}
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
