// State stores.

package protocol

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"
	"strconv"
	"sync"
	"unicode/utf8"

	"github.com/dapr/components-contrib/contenttype"
	"github.com/dapr/components-contrib/metadata"
	"github.com/dapr/components-contrib/state"
	pb "github.com/dapr/dapr/pkg/proto/components/v1"
	"google.golang.org/grpc/codes"
)

// How many items of a bulk request are in progress at once.
const bulkParallelism = 16

var concurrencies = map[pb.StateOptions_StateConcurrency]string{
	pb.StateOptions_CONCURRENCY_FIRST_WRITE: state.FirstWrite,
	pb.StateOptions_CONCURRENCY_LAST_WRITE:  state.LastWrite,
}

var consistencies = map[pb.StateOptions_StateConsistency]string{
	pb.StateOptions_CONSISTENCY_EVENTUAL: state.Eventual,
	pb.StateOptions_CONSISTENCY_STRONG:   state.Strong,
}

type stateService struct{}

func (stateService) Init(ctx context.Context, r *pb.InitRequest) (*pb.InitResponse, error) {
	return &pb.InitResponse{}, create(ctx, r.Metadata, func(store state.Store, base metadata.Base) error {
		return store.Init(ctx, state.Metadata{Base: base})
	})
}

func (stateService) Ping(ctx context.Context, _ *pb.PingRequest) (*pb.PingResponse, error) {
	return ping[state.Store](ctx)
}

func (stateService) Features(ctx context.Context, _ *pb.FeaturesRequest) (*pb.FeaturesResponse, error) {
	store, err := instance[state.Store](ctx)
	if err != nil {
		return nil, err
	}
	return &pb.FeaturesResponse{Features: words(store.Features())}, nil
}

func (stateService) MultiMaxSize(ctx context.Context, _ *pb.MultiMaxSizeRequest) (*pb.MultiMaxSizeResponse, error) {
	store, err := instance[state.Store](ctx)
	return &pb.MultiMaxSizeResponse{MaxSize: int64(MultiMaxSize(store))}, err
}

// MultiMaxSize returns how many operations a transaction of store may have, or -1 if there is no limit.
func MultiMaxSize(store state.Store) int {
	if limited, ok := store.(state.TransactionalStoreMultiMaxSize); ok {
		return limited.MultiMaxSize()
	}
	return -1
}

func (stateService) Get(ctx context.Context, r *pb.GetRequest) (*pb.GetResponse, error) {
	store, err := instance[state.Store](ctx)
	if err != nil {
		return nil, err
	}
	options := state.GetStateOption{Consistency: consistencies[r.Consistency]}
	found, err := store.Get(ctx, &state.GetRequest{Key: r.Key, Metadata: writable(r.Metadata), Options: options})
	if err != nil || found == nil {
		return &pb.GetResponse{}, err
	}
	return &pb.GetResponse{Data: found.Data, Etag: etagMessage(found.ETag), Metadata: sendable(found.Metadata)}, nil
}

func (stateService) Set(ctx context.Context, r *pb.SetRequest) (*pb.SetResponse, error) {
	store, err := instance[state.Store](ctx)
	if err != nil {
		return nil, err
	}
	request, err := setRequest(store, r)
	if err != nil {
		return nil, err
	}
	return &pb.SetResponse{}, store.Set(ctx, &request)
}

func (stateService) Delete(ctx context.Context, r *pb.DeleteRequest) (*pb.DeleteResponse, error) {
	store, err := instance[state.Store](ctx)
	if err != nil {
		return nil, err
	}
	return &pb.DeleteResponse{}, store.Delete(ctx, new(deleteRequest(r)))
}

func (s stateService) BulkGet(ctx context.Context, r *pb.BulkGetRequest) (*pb.BulkGetResponse, error) {
	found, err := each(ctx, r.Items, s.Get)
	if err != nil {
		return nil, err
	}
	items := make([]*pb.BulkStateItem, len(found))
	for i, one := range found {
		items[i] = &pb.BulkStateItem{Key: r.Items[i].Key, Data: one.Data, Etag: one.Etag, Metadata: one.Metadata}
	}
	return &pb.BulkGetResponse{Items: items}, nil
}

func (s stateService) BulkSet(ctx context.Context, r *pb.BulkSetRequest) (*pb.BulkSetResponse, error) {
	_, err := each(ctx, r.Items, s.Set)
	return &pb.BulkSetResponse{}, err
}

func (s stateService) BulkDelete(ctx context.Context, r *pb.BulkDeleteRequest) (*pb.BulkDeleteResponse, error) {
	_, err := each(ctx, r.Items, s.Delete)
	return &pb.BulkDeleteResponse{}, err
}

// each makes a call for each request, and returns the first error.
//
// The components' own bulk methods are not used. Most start unguarded goroutines without a limit, MySQL's reports keys
// as absent when its connection breaks, and that of Cosmos DB ignores partition keys.
func each[Q, A any](ctx context.Context, requests []Q, call func(context.Context, Q) (A, error)) ([]A, error) {
	responses := make([]A, len(requests))
	failures := make([]error, len(requests))
	var calls sync.WaitGroup
	for first := range min(bulkParallelism, len(requests)) {
		calls.Go(func() {
			for i := first; i < len(requests); i += bulkParallelism {
				failures[i] = guard(func() (err error) {
					responses[i], err = call(ctx, requests[i])
					return err
				})
			}
		})
	}
	calls.Wait()
	return responses, cmp.Or(failures...)
}

func (stateService) Transact(ctx context.Context, r *pb.TransactionalStateRequest) (*pb.TransactionalStateResponse, error) {
	store, err := instance[state.Store](ctx)
	if err != nil {
		return nil, err
	}
	transactional, ok := store.(state.TransactionalStore)
	if !ok || !slices.Contains(store.Features(), state.FeatureTransactional) {
		return nil, Refuse(codes.Unimplemented, "the store has no transactions")
	}
	if limit := MultiMaxSize(store); limit > 0 && len(r.Operations) > limit {
		return nil, Refuse(codes.InvalidArgument, "a transaction of this store has at most %d operations", limit)
	}
	request := &state.TransactionalStateRequest{Metadata: writable(r.Metadata)}
	for _, operation := range r.Operations {
		switch operation := operation.Request.(type) {
		case *pb.TransactionalStateOperation_Set:
			set, err := setRequest(store, operation.Set)
			if err != nil {
				return nil, err
			}
			request.Operations = append(request.Operations, set)
		case *pb.TransactionalStateOperation_Delete:
			request.Operations = append(request.Operations, deleteRequest(operation.Delete))
		default:
			return nil, Refuse(codes.InvalidArgument, "an operation is empty")
		}
	}
	return &pb.TransactionalStateResponse{}, transactional.Multi(ctx, request)
}

func setRequest(store state.Store, r *pb.SetRequest) (state.SetRequest, error) {
	seconds, _ := strconv.Atoi(r.Metadata[metadata.TTLInSecondsMetadataKey])
	if seconds > 0 && !slices.Contains(store.Features(), state.FeatureTTL) {
		return state.SetRequest{}, Refuse(codes.InvalidArgument, "the store cannot expire values")
	}
	options := state.SetStateOption(writeOptions(r.Options))
	return state.SetRequest{Key: r.Key, Value: value(r), ETag: etag(r.Etag), Metadata: writable(r.Metadata), Options: options}, nil
}

// value returns a json.RawMessage where Dapr would pass a decoded value, and otherwise a []byte. Stores keep the two in
// different forms. The JSON stays text, because decoding would round its numbers.
func value(r *pb.SetRequest) any {
	isJSON := contenttype.IsJSONContentType(r.ContentType) || r.Metadata[metadata.ContentType] == contenttype.JSONContentType
	if isJSON && json.Valid(r.Value) && utf8.Valid(r.Value) {
		return json.RawMessage(r.Value)
	}
	if r.Value == nil {
		return []byte{} // Nil would be stored as NULL.
	}
	return r.Value
}

func deleteRequest(r *pb.DeleteRequest) state.DeleteRequest {
	return state.DeleteRequest{Key: r.Key, ETag: etag(r.Etag), Metadata: writable(r.Metadata), Options: writeOptions(r.Options)}
}

func writeOptions(options *pb.StateOptions) state.DeleteStateOption {
	return state.DeleteStateOption{
		Concurrency: concurrencies[options.GetConcurrency()],
		Consistency: consistencies[options.GetConsistency()],
	}
}

func etag(message *pb.Etag) *string {
	if message == nil {
		return nil
	}
	return &message.Value
}

func etagMessage(etag *string) *pb.Etag {
	if etag == nil {
		return nil
	}
	return &pb.Etag{Value: *etag}
}
