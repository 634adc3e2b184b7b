// The protocol of pluggable components, for every kind of component in Dapr's collection.
package main

import (
	"context"
	"errors"
	"strconv"
	"sync"

	"github.com/dapr/components-contrib/bindings"
	"github.com/dapr/components-contrib/pubsub"
	"github.com/dapr/components-contrib/secretstores"
	"github.com/dapr/components-contrib/state"
	pb "github.com/dapr/dapr/pkg/proto/components/v1"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

type stateStore struct {
	pb.UnimplementedStateStoreServer
	pb.UnimplementedTransactionalStateStoreServer
}

func (stateStore) Init(ctx context.Context, r *pb.InitRequest) (*pb.InitResponse, error) {
	return &pb.InitResponse{}, of[state.Store](ctx).Init(ctx, state.Metadata{Base: settings(r.Metadata)})
}

func (stateStore) Features(ctx context.Context, _ *pb.FeaturesRequest) (*pb.FeaturesResponse, error) {
	return &pb.FeaturesResponse{Features: words(of[state.Store](ctx).Features())}, nil
}

func (stateStore) Get(ctx context.Context, r *pb.GetRequest) (*pb.GetResponse, error) {
	found, err := of[state.Store](ctx).Get(ctx, &state.GetRequest{Key: r.Key, Metadata: r.Metadata})
	if err != nil || found == nil {
		return &pb.GetResponse{}, err
	}
	answer := &pb.GetResponse{Data: found.Data, Metadata: found.Metadata}
	if found.ETag != nil {
		answer.Etag = &pb.Etag{Value: *found.ETag}
	}
	return answer, nil
}

func (stateStore) Set(ctx context.Context, r *pb.SetRequest) (*pb.SetResponse, error) {
	set := toSet(r)
	return &pb.SetResponse{}, toStatus(of[state.Store](ctx).Set(ctx, &set))
}

func (stateStore) Delete(ctx context.Context, r *pb.DeleteRequest) (*pb.DeleteResponse, error) {
	remove := toDelete(r)
	return &pb.DeleteResponse{}, toStatus(of[state.Store](ctx).Delete(ctx, &remove))
}

func (stateStore) Transact(ctx context.Context, r *pb.TransactionalStateRequest) (*pb.TransactionalStateResponse, error) {
	all := &state.TransactionalStateRequest{Metadata: r.Metadata}
	for _, one := range r.Operations {
		if set := one.GetSet(); set != nil {
			all.Operations = append(all.Operations, toSet(set))
		} else {
			all.Operations = append(all.Operations, toDelete(one.GetDelete()))
		}
	}
	return &pb.TransactionalStateResponse{}, toStatus(of[state.TransactionalStore](ctx).Multi(ctx, all))
}

var concurrency = map[pb.StateOptions_StateConcurrency]string{
	pb.StateOptions_CONCURRENCY_FIRST_WRITE: state.FirstWrite,
	pb.StateOptions_CONCURRENCY_LAST_WRITE:  state.LastWrite,
}

func toSet(r *pb.SetRequest) state.SetRequest {
	set := state.SetRequest{Key: r.Key, Value: r.Value, Metadata: r.Metadata}
	set.Options.Concurrency = concurrency[r.GetOptions().GetConcurrency()]
	if r.Etag != nil {
		set.ETag = &r.Etag.Value
	}
	return set
}

func toDelete(r *pb.DeleteRequest) state.DeleteRequest {
	remove := state.DeleteRequest{Key: r.Key, Metadata: r.Metadata}
	remove.Options.Concurrency = concurrency[r.GetOptions().GetConcurrency()]
	if r.Etag != nil {
		remove.ETag = &r.Etag.Value
	}
	return remove
}

// An etag that does not fit is reported as the protocol demands; other errors are returned as they are.
func toStatus(err error) error {
	var etag *state.ETagError
	if !errors.As(err, &etag) {
		return err
	}
	code := codes.FailedPrecondition
	if etag.Kind() == state.ETagInvalid {
		code = codes.InvalidArgument
	}
	detail := &errdetails.BadRequest_FieldViolation{Field: "etag", Description: err.Error()}
	answer, _ := status.New(code, err.Error()).WithDetails(
		&errdetails.BadRequest{FieldViolations: []*errdetails.BadRequest_FieldViolation{detail}})
	return answer.Err()
}

type broker struct{ pb.UnimplementedPubSubServer }

func (broker) Init(ctx context.Context, r *pb.PubSubInitRequest) (*pb.PubSubInitResponse, error) {
	return &pb.PubSubInitResponse{}, of[pubsub.PubSub](ctx).Init(ctx, pubsub.Metadata{Base: settings(r.Metadata)})
}

func (broker) Features(ctx context.Context, _ *pb.FeaturesRequest) (*pb.FeaturesResponse, error) {
	return &pb.FeaturesResponse{Features: words(of[pubsub.PubSub](ctx).Features())}, nil
}

func (broker) Publish(ctx context.Context, r *pb.PublishRequest) (*pb.PublishResponse, error) {
	return &pb.PublishResponse{}, of[pubsub.PubSub](ctx).Publish(ctx, &pubsub.PublishRequest{
		Data: r.Data, PubsubName: r.PubsubName, Topic: r.Topic, Metadata: r.Metadata, ContentType: &r.ContentType})
}

func (broker) PullMessages(stream pb.PubSub_PullMessagesServer) error {
	first, err := stream.Recv()
	if err != nil {
		return err
	}
	answers := newAnswers[error]()
	topic := pubsub.SubscribeRequest{Topic: first.Topic.GetName(), Metadata: first.Topic.GetMetadata()}
	err = of[pubsub.PubSub](stream.Context()).Subscribe(stream.Context(), topic, func(ctx context.Context, m *pubsub.NewMessage) error {
		answer, err := answers.wait(stream.Context(), func(id string) error {
			return stream.Send(&pb.PullMessagesResponse{Id: id, Data: m.Data, TopicName: m.Topic, Metadata: m.Metadata})
		})
		return errors.Join(answer, err)
	})
	for err == nil {
		var r *pb.PullMessagesRequest
		if r, err = stream.Recv(); err == nil {
			answers.give(r.AckMessageId, failure(r.AckError.GetMessage()))
		}
	}
	return err
}

type secretStore struct {
	pb.UnimplementedSecretStoreServer
}

func (secretStore) Init(ctx context.Context, r *pb.SecretStoreInitRequest) (*pb.SecretStoreInitResponse, error) {
	return &pb.SecretStoreInitResponse{}, of[secretstores.SecretStore](ctx).Init(ctx, secretstores.Metadata{Base: settings(r.Metadata)})
}

func (secretStore) Get(ctx context.Context, r *pb.GetSecretRequest) (*pb.GetSecretResponse, error) {
	found, err := of[secretstores.SecretStore](ctx).GetSecret(ctx, secretstores.GetSecretRequest{Name: r.Key, Metadata: r.Metadata})
	return &pb.GetSecretResponse{Data: found.Data}, err
}

func (secretStore) BulkGet(ctx context.Context, r *pb.BulkGetSecretRequest) (*pb.BulkGetSecretResponse, error) {
	found, err := of[secretstores.SecretStore](ctx).BulkGetSecret(ctx, secretstores.BulkGetSecretRequest{Metadata: r.Metadata})
	answer := &pb.BulkGetSecretResponse{Data: map[string]*pb.SecretResponse{}}
	for name, values := range found.Data {
		answer.Data[name] = &pb.SecretResponse{Secrets: values}
	}
	return answer, err
}

type output struct {
	pb.UnimplementedOutputBindingServer
}

func (output) Init(ctx context.Context, r *pb.OutputBindingInitRequest) (*pb.OutputBindingInitResponse, error) {
	return &pb.OutputBindingInitResponse{}, of[bindings.OutputBinding](ctx).Init(ctx, bindings.Metadata{Base: settings(r.Metadata)})
}

func (output) ListOperations(ctx context.Context, _ *pb.ListOperationsRequest) (*pb.ListOperationsResponse, error) {
	return &pb.ListOperationsResponse{Operations: words(of[bindings.OutputBinding](ctx).Operations())}, nil
}

func (output) Invoke(ctx context.Context, r *pb.InvokeRequest) (*pb.InvokeResponse, error) {
	found, err := of[bindings.OutputBinding](ctx).Invoke(ctx, &bindings.InvokeRequest{
		Data: r.Data, Metadata: r.Metadata, Operation: bindings.OperationKind(r.Operation)})
	if err != nil || found == nil {
		return &pb.InvokeResponse{}, err
	}
	return &pb.InvokeResponse{Data: found.Data, Metadata: found.Metadata}, nil
}

type input struct {
	pb.UnimplementedInputBindingServer
}

func (input) Init(ctx context.Context, r *pb.InputBindingInitRequest) (*pb.InputBindingInitResponse, error) {
	return &pb.InputBindingInitResponse{}, of[bindings.InputBinding](ctx).Init(ctx, bindings.Metadata{Base: settings(r.Metadata)})
}

func (input) Read(stream pb.InputBinding_ReadServer) error {
	answers := newAnswers[*pb.ReadRequest]()
	err := of[bindings.InputBinding](stream.Context()).Read(stream.Context(), func(ctx context.Context, m *bindings.ReadResponse) ([]byte, error) {
		answer, err := answers.wait(stream.Context(), func(id string) error {
			return stream.Send(&pb.ReadResponse{MessageId: id, Data: m.Data, Metadata: m.Metadata})
		})
		return answer.GetResponseData(), errors.Join(failure(answer.GetResponseError().GetMessage()), err)
	})
	for err == nil {
		var r *pb.ReadRequest
		if r, err = stream.Recv(); err == nil {
			answers.give(r.MessageId, r)
		}
	}
	return err
}

// What the app said to the messages that it was handed, by their names.
type answers[T any] struct {
	mutex   sync.Mutex
	count   int
	waiting map[string]chan T
}

func newAnswers[T any]() *answers[T] { return &answers[T]{waiting: map[string]chan T{}} }

func (a *answers[T]) wait(ctx context.Context, send func(id string) error) (answer T, err error) {
	a.mutex.Lock()
	a.count++
	id, come := strconv.Itoa(a.count), make(chan T, 1)
	a.waiting[id] = come
	err = send(id) // Under the lock: a stream takes one message at a time.
	a.mutex.Unlock()
	if err != nil {
		return answer, err
	}
	select {
	case answer = <-come:
		return answer, nil
	case <-ctx.Done():
		return answer, ctx.Err()
	}
}

func (a *answers[T]) give(id string, answer T) {
	a.mutex.Lock()
	defer a.mutex.Unlock()
	if come, ok := a.waiting[id]; ok {
		come <- answer
		delete(a.waiting, id)
	}
}

func failure(message string) error {
	if message == "" {
		return nil
	}
	return errors.New(message)
}
