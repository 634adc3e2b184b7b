// The binding for GraphQL.

package repair

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"

	"github.com/dapr/components-contrib/bindings"
	"github.com/dapr/kit/logger"
	"github.com/machinebox/graphql"
)

// graphQL reads the server's response itself. The component rounds its numbers, and ignores its status.
type graphQL struct{ bindings.OutputBinding }

func newGraphQL(binding bindings.OutputBinding, _ logger.Logger) bindings.OutputBinding {
	return graphQL{binding}
}

func (g graphQL) Init(ctx context.Context, settings bindings.Metadata) error {
	if err := g.OutputBinding.Init(ctx, settings); err != nil {
		return err
	}
	client := *private[*graphql.Client](g.OutputBinding, "client")
	graphql.WithHTTPClient(&http.Client{Transport: recordingTransport{}})(client)
	return nil
}

func (g graphQL) Invoke(ctx context.Context, request *bindings.InvokeRequest) (*bindings.InvokeResponse, error) {
	var recorded recordedResponse
	response, err := g.OutputBinding.Invoke(context.WithValue(ctx, recordingKey{}, &recorded), request)
	if err != nil {
		return nil, err
	}
	if recorded.status >= http.StatusMultipleChoices {
		return nil, fmt.Errorf("the GraphQL server responded with status %d: %.200s", recorded.status, recorded.body)
	}
	var body struct{ Data json.RawMessage }
	if json.Unmarshal(recorded.body, &body) == nil && body.Data != nil {
		response.Data = body.Data
	}
	return response, nil
}

type recordedResponse struct {
	status int
	body   []byte
}

// The key of a *recordedResponse in a request's context.
type recordingKey struct{}

type recordingTransport struct{}

func (recordingTransport) RoundTrip(request *http.Request) (*http.Response, error) {
	response, err := http.DefaultTransport.RoundTrip(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err != nil {
		return nil, err
	}
	*request.Context().Value(recordingKey{}).(*recordedResponse) = recordedResponse{response.StatusCode, body}
	response.Body = io.NopCloser(bytes.NewReader(body))
	return response, nil
}
