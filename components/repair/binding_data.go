// Bindings that misread the JSON in a request's data.

package repair

import (
	"bytes"
	"context"
	"encoding/json"
	"strconv"

	"github.com/dapr/components-contrib/bindings"
	"github.com/dapr/kit/logger"

	"outrigger.dev/outrigger.git/components/protocol"
)

// A dataRule returns a request's data in a form that the binding does not damage.
type dataRule func(data []byte) ([]byte, error)

type ruledBinding struct {
	bindings.OutputBinding
	rule dataRule
}

func (b ruledBinding) Invoke(ctx context.Context, request *bindings.InvokeRequest) (*bindings.InvokeResponse, error) {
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

// asGoString is for bindings that read a JSON string as a literal of Go. Go lacks the escapes \/ and \ud83d\ude00, so they
// would keep the quotes and backslashes of such a string.
func asGoString(data []byte) ([]byte, error) {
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

// numberAsText is for bindings that pass data through a float64 if it is a single number.
func numberAsText(data []byte) ([]byte, error) {
	var number *float64
	if json.Unmarshal(data, &number) != nil || number == nil {
		return data, nil
	}
	return json.Marshal(string(data))
}

// messageAsText is for SNS, which would print a message that is no string in Go's notation, such as map[total:1.234567e+06].
func messageAsText(data []byte) ([]byte, error) {
	var request struct {
		Message json.RawMessage
		Subject json.RawMessage
	}
	if json.Unmarshal(data, &request) != nil || len(request.Message) == 0 || request.Message[0] == '"' {
		return data, nil
	}
	return json.Marshal(map[string]any{"message": string(request.Message), "subject": request.Subject})
}

// decodeKeepingNumbers is like json.Unmarshal, but a number in an interface stays a json.Number. It reports whether it succeeded.
func decodeKeepingNumbers(data []byte, target any) bool {
	decoder := json.NewDecoder(bytes.NewReader(data))
	decoder.UseNumber()
	return json.Valid(data) && decoder.Decode(target) == nil
}
