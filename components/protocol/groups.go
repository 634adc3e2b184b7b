// The service Groups, which the protocol lacks. Its only method, Delete, takes a Topic and returns nothing.

package protocol

import (
	"context"

	"github.com/dapr/components-contrib/pubsub"
	pb "github.com/dapr/dapr/pkg/proto/components/v1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/types/known/emptypb"
)

// A groupDeleter is a broker that can end its consumer group's subscription to a topic, and delete the waiting messages.
type groupDeleter interface {
	DeleteGroup(ctx context.Context, topic string) error
}

var groupsService = grpc.ServiceDesc{
	ServiceName: "dapr.proto.components.v1.Groups",
	Methods:     []grpc.MethodDesc{{MethodName: "Delete", Handler: handleDeleteGroup}},
}

func handleDeleteGroup(_ any, ctx context.Context, decode func(any) error, _ grpc.UnaryServerInterceptor) (any, error) {
	var topic pb.Topic
	if err := decode(&topic); err != nil {
		return nil, err
	}
	return &emptypb.Empty{}, toStatus(guard(func() error { return deleteGroup(ctx, topic.Name) }))
}

func deleteGroup(ctx context.Context, topic string) error {
	broker, err := instance[pubsub.PubSub](ctx)
	if err != nil {
		return err
	}
	deleter, ok := broker.(groupDeleter)
	if !ok {
		return Refuse(codes.Unimplemented, "this type cannot delete a group")
	}
	c := connectionOf(ctx)
	c.subscribing.Lock()
	defer c.subscribing.Unlock()
	return deleter.DeleteGroup(ctx, topic)
}
