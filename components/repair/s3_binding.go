// The binding for S3.

package repair

import (
	"bytes"
	"context"
	"encoding/json"

	"github.com/dapr/components-contrib/bindings"
	"github.com/dapr/kit/logger"
)

type s3Binding struct{ bindings.OutputBinding }

func newS3Binding(binding bindings.OutputBinding, _ logger.Logger) bindings.OutputBinding {
	return ruledBinding{s3Binding{binding}, exactScalar}
}

// Invoke fails the binary objects of a bulkGet, which the component returns damaged in JSON strings.
func (s s3Binding) Invoke(ctx context.Context, request *bindings.InvokeRequest) (*bindings.InvokeResponse, error) {
	response, err := s.OutputBinding.Invoke(ctx, request)
	if err != nil || request.Operation != "bulkGet" {
		return response, err
	}
	var items []map[string]json.RawMessage
	if err := json.Unmarshal(response.Data, &items); err != nil {
		return nil, err
	}
	for _, item := range items {
		if hasReplacedBytes(item["data"]) {
			delete(item, "data")
			item["error"] = json.RawMessage(`"the object is not UTF-8 text; set encodeBase64"`)
		}
	}
	response.Data, err = json.Marshal(items)
	return response, err
}

// hasReplacedBytes is for the output of json.Marshal. That writes the escape \ufffd only for an invalid byte, and not for U+FFFD.
func hasReplacedBytes(quoted []byte) bool {
	withoutBackslashes := bytes.ReplaceAll(quoted, []byte(`\\`), nil)
	return bytes.Contains(withoutBackslashes, []byte(`\ufffd`))
}
