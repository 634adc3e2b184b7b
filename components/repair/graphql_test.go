package repair

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/dapr/components-contrib/bindings"
	"github.com/dapr/components-contrib/bindings/graphql"
	"github.com/dapr/kit/logger"
)

// mutate sends a mutation to a mock that gives this response.
func mutate(t *testing.T, status int, body string) (*bindings.InvokeResponse, error) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(status)
		fmt.Fprint(w, body)
	}))
	t.Cleanup(server.Close)
	binding := Of("bindings/graphql", graphql.NewGraphQL)(logger.NewLogger("test")).(bindings.OutputBinding)
	var settings bindings.Metadata
	settings.Properties = map[string]string{"endpoint": server.URL}
	check(t, binding.Init(t.Context(), settings))
	return binding.Invoke(t.Context(), &bindings.InvokeRequest{Operation: "mutation", Metadata: map[string]string{"mutation": "mutation { pay }"}})
}

func TestGraphQLKeepsDigits(t *testing.T) {
	response, err := mutate(t, http.StatusOK, `{"data": {"id":9007199254740993}}`)
	check(t, err)
	if string(response.Data) != `{"id":9007199254740993}` {
		t.Errorf("got %s", response.Data)
	}
}

func TestGraphQLReportsARejectedMutation(t *testing.T) {
	if _, err := mutate(t, http.StatusUnauthorized, `{"message": "bad token"}`); !mentions("401")(err) {
		t.Errorf("got %v", err)
	}
	if _, err := mutate(t, http.StatusOK, `{"errors": [{"message": "no funds"}]}`); !mentions("no funds")(err) {
		t.Errorf("got %v", err)
	}
}
