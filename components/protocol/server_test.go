package protocol

import (
	"context"
	"testing"
	"time"

	"github.com/dapr/components-contrib/bindings"
	pb "github.com/dapr/dapr/pkg/proto/components/v1"
	"github.com/dapr/kit/logger"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	headers "google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func codeOf[T any](_ T, err error) codes.Code { return status.Code(err) }

func equal[T comparable](t *testing.T, got, want T) {
	t.Helper()
	if got != want {
		t.Fatalf("got %v, want %v", got, want)
	}
}

func next[T any](t *testing.T, channel <-chan T) (value T) {
	t.Helper()
	select {
	case value = <-channel:
	case <-time.After(time.Minute):
		t.Fatal("nothing arrives")
	}
	return value
}

// serve offers component as the only type, and returns a function that connects.
func serve(t *testing.T, component any) func() *grpc.ClientConn {
	t.Chdir(t.TempDir()) // The whole path may be too long for a socket.
	listener := must(Listen("socket"))
	only := Type{Names: []string{"a.name", "a.alias"}, Version: "v1", New: func(logger.Logger) any { return component }}
	ended := make(chan error)
	go func() { ended <- Serve(t.Context(), listener, logger.ErrorLevel, only) }()
	t.Cleanup(func() { equal(t, next(t, ended), nil) })
	return func() *grpc.ClientConn {
		client := must(grpc.NewClient("unix:socket", grpc.WithTransportCredentials(insecure.NewCredentials())))
		t.Cleanup(func() { client.Close() })
		return client
	}
}

type output struct {
	bindings.OutputBinding
	closed chan bool
}

func (output) Init(context.Context, bindings.Metadata) error { return nil }

func (o output) Close() error {
	o.closed <- true
	return nil
}

func (output) Invoke(_ context.Context, request *bindings.InvokeRequest) (*bindings.InvokeResponse, error) {
	request.Metadata["binary"] = "\xff"
	if request.Operation == "fail" {
		return nil, status.Error(codes.Unavailable, "the response was lost")
	}
	return &bindings.InvokeResponse{Metadata: request.Metadata}, nil
}

func TestAnInstanceBelongsToItsConnection(t *testing.T) {
	component := output{closed: make(chan bool, 1)}
	connect := serve(t, component)
	owner := connect()
	must(pb.NewOutputBindingClient(owner).Init(t.Context(), nil))
	equal(t, codeOf(pb.NewOutputBindingClient(owner).Invoke(t.Context(), nil)), codes.OK)
	equal(t, codeOf(pb.NewOutputBindingClient(connect()).Invoke(t.Context(), nil)), codes.FailedPrecondition)
	equal(t, len(component.closed), 0)
	owner.Close()
	next(t, component.closed)
}

func TestHeadersSelectTheType(t *testing.T) {
	connection := serve(t, output{closed: make(chan bool, 1)})()
	initialise := func(name, version string) codes.Code {
		ctx := headers.AppendToOutgoingContext(t.Context(), typeHeader, name, versionHeader, version)
		return codeOf(pb.NewOutputBindingClient(connection).Init(ctx, nil))
	}
	equal(t, initialise("a.other", "v1"), codes.NotFound)
	equal(t, initialise("a.name", "v2"), codes.NotFound)
	equal(t, initialise("a.Alias", ""), codes.OK)
	equal(t, codeOf(pb.NewInputBindingClient(connection).Init(t.Context(), nil)), codes.Unimplemented)
}

func TestAFailureOfAComponentHasAnUnknownOutcome(t *testing.T) {
	client := pb.NewOutputBindingClient(serve(t, output{closed: make(chan bool, 1)})())
	must(client.Init(t.Context(), nil))
	equal(t, codeOf(client.Invoke(t.Context(), &pb.InvokeRequest{Operation: "fail"})), codes.Unknown)
}
