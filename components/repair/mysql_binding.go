// The binding for MySQL. Dapr's rounds parameters to doubles, so that a statement can hit another row. It also reports a query
// that ends early as complete. So the component only connects, and the statements run here.

package repair

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"encoding/json"
	"math"
	"reflect"
	"strconv"
	"time"

	"github.com/dapr/components-contrib/bindings"
	"github.com/dapr/kit/logger"
	"google.golang.org/grpc/codes"

	"outrigger.dev/outrigger.git/components/protocol"
)

const (
	execOperation  bindings.OperationKind = "exec"
	queryOperation bindings.OperationKind = "query"
	// From here on, MySQL writes a double with an exponent, and soon several integers equal one double.
	largeInteger = 1e15
	// Some encoders print every double with this many digits, such as 19.989999999999998 for 19.99.
	doubleDigits = 17
	// From here on, so many digits are more likely an amount with cents.
	largeAmount = 1e13
)

type mySQLBinding struct {
	bindings.OutputBinding
	db *sql.DB
}

func newMySQLBinding(binding bindings.OutputBinding, _ logger.Logger) bindings.OutputBinding {
	return &mySQLBinding{OutputBinding: binding}
}

func (m *mySQLBinding) Init(ctx context.Context, settings bindings.Metadata) error {
	err := m.OutputBinding.Init(ctx, settings)
	m.db = *private[*sql.DB](m.OutputBinding, "db")
	return err
}

func (m *mySQLBinding) Invoke(ctx context.Context, request *bindings.InvokeRequest) (*bindings.InvokeResponse, error) {
	statement := request.Metadata["sql"]
	if statement == "" || request.Operation != execOperation && request.Operation != queryOperation {
		return m.OutputBinding.Invoke(ctx, request)
	}
	arguments, err := sqlArguments(request.Metadata["params"])
	if err != nil {
		return nil, err
	}
	response := &bindings.InvokeResponse{Metadata: map[string]string{"operation": string(request.Operation), "sql": statement}}
	start := time.Now().UTC()
	if request.Operation == execOperation {
		response.Metadata["rows-affected"], err = m.exec(ctx, statement, arguments)
	} else {
		response.Data, err = m.query(ctx, statement, arguments)
	}
	if err != nil {
		return nil, err
	}
	end := time.Now().UTC()
	response.Metadata["start-time"] = start.Format(time.RFC3339Nano)
	response.Metadata["end-time"] = end.Format(time.RFC3339Nano)
	response.Metadata["duration"] = end.Sub(start).String()
	return response, nil
}

// exec returns the number of affected rows.
func (m *mySQLBinding) exec(ctx context.Context, statement string, arguments []any) (string, error) {
	result, err := m.db.ExecContext(ctx, statement, arguments...)
	if err != nil {
		return "", err
	}
	count, err := result.RowsAffected()
	return strconv.FormatInt(count, 10), err
}

// query returns a JSON array of the rows or, as Dapr does, null if there are none.
func (m *mySQLBinding) query(ctx context.Context, statement string, arguments []any) ([]byte, error) {
	rows, err := m.db.QueryContext(ctx, statement, arguments...)
	if err != nil {
		return nil, err
	}
	defer rows.Close()
	columns, err := rows.ColumnTypes()
	if err != nil {
		return nil, err
	}
	var objects []map[string]any
	for rows.Next() {
		object, err := scanObject(rows, columns)
		if err != nil {
			return nil, err
		}
		objects = append(objects, object)
	}
	if err := rows.Err(); err != nil {
		return nil, err
	}
	return json.Marshal(objects)
}

// scanObject reads a row in Dapr's format, in which a JSON column becomes Base64, and most NULLs are left out.
func scanObject(rows *sql.Rows, columns []*sql.ColumnType) (map[string]any, error) {
	targets := make([]any, len(columns))
	for i, column := range columns {
		if column.DatabaseTypeName() == "JSON" {
			targets[i] = new([]byte)
		} else {
			targets[i] = reflect.New(column.ScanType()).Interface()
		}
	}
	if err := rows.Scan(targets...); err != nil {
		return nil, err
	}
	object := map[string]any{}
	for i, value := range targets {
		if nullable, ok := value.(driver.Valuer); ok {
			var err error
			if value, err = nullable.Value(); err != nil {
				return nil, err
			}
		}
		if value != nil {
			object[columns[i].Name()] = value
		}
	}
	return object, nil
}

// sqlArguments decodes the metadata entry params.
func sqlArguments(params string) ([]any, error) {
	if params == "" {
		return nil, nil
	}
	var arguments []any
	if !decodeKeepingNumbers([]byte(params), &arguments) {
		return nil, protocol.Refuse(codes.InvalidArgument, "the metadata entry params must be a JSON array")
	}
	for i, argument := range arguments {
		if number, ok := argument.(json.Number); ok {
			arguments[i] = sqlNumber(number)
		}
	}
	return arguments, nil
}

// sqlNumber keeps a number a double, as in Dapr, if that is exact: the type of a parameter decides the type of a result.
func sqlNumber(written json.Number) any {
	// Signed if possible, because MySQL refuses a negative difference if one operand is unsigned.
	if integer, err := written.Int64(); err == nil && (integer >= largeInteger || integer <= -largeInteger) {
		return integer
	}
	if integer, err := strconv.ParseUint(written.String(), 10, 64); err == nil && integer > math.MaxInt64 {
		return integer
	}
	if exact, err := protocol.DecodeExactly([]byte(written), nil); err == nil {
		return exact
	}
	if float, err := written.Float64(); err == nil && math.Abs(float) < largeAmount {
		if protocol.SameDigits(strconv.FormatFloat(float, 'g', doubleDigits, 64), written.String()) {
			return float
		}
	}
	return written.String()
}
