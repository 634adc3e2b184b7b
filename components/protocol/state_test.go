package protocol

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/dapr/components-contrib/state"
	memory "github.com/dapr/components-contrib/state/in-memory"
	pb "github.com/dapr/dapr/pkg/proto/components/v1"
	"github.com/dapr/kit/logger"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/anypb"
)

// smallStore has no TTL and short transactions, and panics on one key.
type smallStore struct {
	state.Store
	state.TransactionalStore
}

func (smallStore) Features() []state.Feature { return []state.Feature{state.FeatureTransactional} }

func (smallStore) MultiMaxSize() int { return 2 }

func (s smallStore) Get(ctx context.Context, request *state.GetRequest) (*state.GetResponse, error) {
	if request.Key == "panic" {
		panic("as the test asks")
	}
	return s.Store.Get(ctx, request)
}

func openStore(t *testing.T) (pb.StateStoreClient, pb.TransactionalStateStoreClient) {
	store := memory.NewInMemoryStateStore(logger.NewLogger("test"))
	connection := serve(t, smallStore{store, store.(state.TransactionalStore)})()
	client := pb.NewStateStoreClient(connection)
	must(client.Init(t.Context(), nil))
	return client, pb.NewTransactionalStateStoreClient(connection)
}

func TestAPanicFailsOnlyItsCall(t *testing.T) {
	store, _ := openStore(t)
	fatal := &pb.GetRequest{Key: "panic"}
	equal(t, codeOf(store.Get(t.Context(), fatal)), codes.Unknown)
	equal(t, codeOf(store.BulkGet(t.Context(), &pb.BulkGetRequest{Items: []*pb.GetRequest{{Key: "a"}, fatal}})), codes.Unknown)
	equal(t, codeOf(store.Get(t.Context(), &pb.GetRequest{Key: "a"})), codes.OK)
}

func TestBulksReachEveryKey(t *testing.T) {
	store, _ := openStore(t)
	var sets pb.BulkSetRequest
	var gets pb.BulkGetRequest
	for i := range 2*bulkParallelism + 1 {
		sets.Items = append(sets.Items, &pb.SetRequest{Key: fmt.Sprint(i), Value: fmt.Append(nil, i)})
		gets.Items = append(gets.Items, &pb.GetRequest{Key: fmt.Sprint(i)})
	}
	must(store.BulkSet(t.Context(), &sets))
	found := must(store.BulkGet(t.Context(), &gets)).Items
	for i, set := range sets.Items {
		equal(t, string(found[i].Data), set.Key)
	}
}

func TestARefusedTransactionChangesNothing(t *testing.T) {
	store, transactions := openStore(t)
	transact := func(sets ...*pb.SetRequest) *status.Status {
		var request pb.TransactionalStateRequest
		for _, set := range sets {
			request.Operations = append(request.Operations, &pb.TransactionalStateOperation{Request: &pb.TransactionalStateOperation_Set{Set: set}})
		}
		_, err := transactions.Transact(t.Context(), &request)
		return status.Convert(err)
	}
	plain := &pb.SetRequest{Key: "a", Value: []byte("1")}
	stale := transact(plain, &pb.SetRequest{Key: "b", Etag: &pb.Etag{Value: "old"}})
	equal(t, stale.Code(), codes.FailedPrecondition)
	equal(t, stale.Details()[0].(*errdetails.BadRequest).FieldViolations[0].Field, "etag")
	equal(t, transact(plain, plain, plain).Code(), codes.InvalidArgument)
	equal(t, transact(plain, &pb.SetRequest{Key: "b", Metadata: map[string]string{"ttlInSeconds": "5"}}).Code(), codes.InvalidArgument)
	equal(t, must(store.Get(t.Context(), &pb.GetRequest{Key: "a"})).Etag, nil)
	equal(t, transact(plain, plain).Code(), codes.OK)
}

func TestOnlyDeclaredJSONIsPassedAsJSON(t *testing.T) {
	isJSON := func(data, contentType string) bool {
		_, ok := value(&pb.SetRequest{Value: []byte(data), ContentType: contentType}).(json.RawMessage)
		return ok
	}
	equal(t, isJSON("{}", "application/json"), true)
	equal(t, isJSON("{}", ""), false)
	equal(t, isJSON("{", "application/json"), false)
	equal(t, isJSON("\"\xff\"", "application/json"), false)
}

func TestDecodingIsExactOrFails(t *testing.T) {
	for written, want := range map[string]any{
		"1.50": 1.5, "1E2": 100.0, "0": 0.0, "-0.001": -0.001, "9007199254740993": int64(9007199254740993), `"\ud83d\ude00"`: "😀",
	} {
		equal(t, must(DecodeExactly([]byte(written), nil)), want)
	}
	deep := strings.Repeat("[", 100) + strings.Repeat("]", 100)
	for _, written := range []string{"18446744073709551615", `{"a":[0.12345678901234567890]}`, "1e999", "1e-999", `{"\ud800":1}`, deep} {
		if decoded, err := DecodeExactly([]byte(written), nil); err == nil {
			t.Errorf("%s became %v", written, decoded)
		}
	}
}

func TestAQueryHasOnlyPlainPathsAndValues(t *testing.T) {
	for comparison, isValid := range map[string]bool{`{"a.first-name": "x\""}`: true, `{"a\" b": 1}`: false, `{"a": ["x"]}`: false} {
		operands := fmt.Appendf(nil, `[{"GT": {"n": 1}}, {"EQ": %s}]`, comparison)
		_, err := parseQuery(&pb.Query{Filter: map[string]*anypb.Any{"OR": {Value: operands}}})
		equal(t, err == nil, isValid)
	}
}
