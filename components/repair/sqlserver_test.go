package repair

import (
	"testing"

	"github.com/dapr/components-contrib/state"
	v1 "github.com/dapr/components-contrib/state/sqlserver"
	v2 "github.com/dapr/components-contrib/state/sqlserver/v2"
	"github.com/dapr/kit/logger"
)

func TestSQLServerNeedsABinaryCollation(t *testing.T) {
	column := keyColumn{schema: "dbo", table: "state", collation: "Latin1_General_100_BIN2_UTF8", length: 200}
	check(t, column.requireExact())
	column.collation = "SQL_Latin1_General_CP1_CI_AS"
	if err := column.requireExact(); !mentions("ALTER TABLE [dbo].[state] ALTER COLUMN [Key] NVARCHAR(200) COLLATE")(err) {
		t.Errorf("got %v", err)
	}
}

func TestSQLServerHasThePrivateFields(t *testing.T) {
	log := logger.NewLogger("test")
	for _, store := range []state.Store{v1.New(log), v2.New(log)} {
		if _, column := sqlServerTable(store); column != (keyColumn{}) {
			t.Errorf("%T has %v before Init", store, column)
		}
	}
}

func TestSQLServerRefusesTrailingSpaces(t *testing.T) {
	store := &sqlServer{hasExactKeys: true}
	_, read := store.Get(t.Context(), &state.GetRequest{Key: "a "})
	saved := store.Set(t.Context(), &state.SetRequest{Key: "a "})
	deleted := store.Delete(t.Context(), &state.DeleteRequest{Key: "a "})
	for _, err := range []error{read, saved, deleted} {
		if !mentions("ends with a space")(err) {
			t.Errorf("got %v", err)
		}
	}
}
