// Bindings that misread the JSON in a request's data.

package repair

import (
	"bytes"
	"context"
	"encoding/json"
	"strconv"
	"unicode/utf8"

	"github.com/dapr/components-contrib/bindings"
	"github.com/dapr/kit/logger"
	"google.golang.org/grpc/codes"

	"outrigger.dev/outrigger.git/components/protocol"
)

// A dataRule returns a request's data in a form that the binding does not damage.
type dataRule func(data []byte) ([]byte, error)

type ruledBinding struct {
	bindings.OutputBinding
	rule dataRule
}

func (b ruledBinding) Invoke(ctx context.Context, request *bindings.InvokeRequest) (*bindings.InvokeResponse, error) {
	// S3 and Blob Storage take the content of several files in JSON strings.
	if request.Operation == "bulkCreate" && !utf8.Valid(request.Data) {
		return nil, protocol.Refuse(codes.InvalidArgument, "bulkCreate takes only UTF-8; send other bytes as base64, with decodeBase64")
	}
	data, err := b.rule(request.Data)
	if err != nil {
		return nil, err
	}
	request.Data = data
	return b.OutputBinding.Invoke(ctx, request)
}

// withData is for a binding that has only an output.
func withData(rule dataRule) repair {
	return wrap(func(binding bindings.OutputBinding, _ logger.Logger) bindings.OutputBinding {
		return ruledBinding{binding, rule}
	})
}

// onlyUTF8 is for services that take only text, so that other bytes would be replaced on the way.
func onlyUTF8(rule dataRule) dataRule {
	return func(data []byte) ([]byte, error) {
		if !utf8.Valid(data) {
			return nil, errNotText
		}
		return rule(data)
	}
}

// asGoString is for bindings that read a JSON string as a literal of Go. Go lacks the escapes \/ and \ud83d\ude00, so they
// would keep the quotes and backslashes of such a string.
func asGoString(data []byte) ([]byte, error) {
	// Such data is no JSON. If it happened to be in one of Go's quotes, it would be changed.
	if !utf8.Valid(data) && bytes.ContainsAny(data[:1], "\"'`") {
		return strconv.AppendQuote(nil, string(data)), nil
	}
	quote := []byte(`"`)
	if !bytes.HasPrefix(data, quote) || !bytes.HasSuffix(data, quote) || !json.Valid(data) {
		return data, nil
	}
	text, err := protocol.DecodeExactly(data, nil)
	if err != nil {
		return data, nil
	}
	return strconv.AppendQuote(nil, text.(string)), nil
}

// exactScalar is for bindings that decode data if it is a single JSON value: they round a number, and replace the bytes of a
// string that are not UTF-8.
func exactScalar(data []byte) ([]byte, error) {
	if !utf8.Valid(data) && json.Unmarshal(data, new(string)) == nil {
		return nil, protocol.Refuse(codes.InvalidArgument, "data in double quotes must be UTF-8; send other bytes as base64, with decodeBase64")
	}
	var number *float64
	if json.Unmarshal(data, &number) != nil || number == nil {
		return data, nil
	}
	return json.Marshal(string(data))
}

// decodeKeepingNumbers is like json.Unmarshal, but a number in an interface stays a json.Number. It reports whether it succeeded.
func decodeKeepingNumbers(data []byte, target any) bool {
	decoder := json.NewDecoder(bytes.NewReader(data))
	decoder.UseNumber()
	return json.Valid(data) && decoder.Decode(target) == nil
}
