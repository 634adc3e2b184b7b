// Package protocol serves components of Dapr's collection by the gRPC protocol of pluggable components.
//
// Init creates an instance, which belongs to the caller's connection and is closed when that ends. If the server has
// several types, the headers x-component-type and x-component-version select one.
package protocol

import (
	"context"
	"io/fs"
	"net"
	"os"
	"sync"
	"time"

	"github.com/dapr/components-contrib/bindings"
	"github.com/dapr/components-contrib/pubsub"
	"github.com/dapr/components-contrib/secretstores"
	"github.com/dapr/components-contrib/state"
	pb "github.com/dapr/dapr/pkg/proto/components/v1"
	"github.com/dapr/kit/logger"
	"google.golang.org/grpc"
	"google.golang.org/grpc/reflection"
)

const (
	messageBytesMax = 64 << 20
	// A fixed flow-control window saves the pings by which gRPC would measure the connection.
	windowBytes = 4 << 20
	// Goroutines that are reused for calls, so that their stacks need not grow again. More are started when all are busy.
	workers = 128
	// How long Serve waits for components to close.
	closeTimeout = 3 * time.Second
)

// A Type is one version of a component type.
type Type struct {
	Names   []string // In lower case, such as "state.mysql".
	Version string
	New     func(logger.Logger) any // Returns a component that is not initialised yet.
}

type server struct {
	types       []Type
	level       logger.LogLevel
	connections sync.WaitGroup
}

// Listen listens on a Unix socket, and replaces one that an earlier run has left behind.
func Listen(path string) (net.Listener, error) {
	if file, err := os.Lstat(path); err == nil && file.Mode().Type() == fs.ModeSocket {
		_ = os.Remove(path) // If this fails, so does the next line.
	}
	return net.Listen("unix", path)
}

// Serve serves types until ctx ends. Components log to standard error, as lines of JSON.
func Serve(ctx context.Context, listener net.Listener, level logger.LogLevel, types ...Type) error {
	s := &server{types: types, level: level}
	rpc := grpc.NewServer(
		grpc.MaxRecvMsgSize(messageBytesMax),
		grpc.StaticStreamWindowSize(windowBytes),
		grpc.StaticConnWindowSize(windowBytes),
		grpc.NumStreamWorkers(workers),
		grpc.UnaryInterceptor(guardCall),
		grpc.StreamInterceptor(guardStream),
	)
	s.register(rpc)
	defer context.AfterFunc(ctx, rpc.Stop)()
	err := rpc.Serve(acceptor{listener, s})
	closed := make(chan struct{})
	go func() {
		s.connections.Wait()
		close(closed)
	}()
	select {
	case <-closed:
	case <-time.After(closeTimeout):
	}
	if ctx.Err() != nil {
		return nil
	}
	return err
}

func (s *server) register(rpc *grpc.Server) {
	if offers[state.Store](s) {
		pb.RegisterStateStoreServer(rpc, stateService{})
		pb.RegisterTransactionalStateStoreServer(rpc, stateService{})
		pb.RegisterTransactionalStoreMultiMaxSizeServer(rpc, stateService{})
		pb.RegisterQueriableStateStoreServer(rpc, stateService{})
	}
	if offers[pubsub.PubSub](s) {
		pb.RegisterPubSubServer(rpc, pubsubService{})
	}
	if offers[groupDeleter](s) {
		rpc.RegisterService(&groupsService, nil)
	}
	if offers[bindings.InputBinding](s) {
		pb.RegisterInputBindingServer(rpc, inputService{})
	}
	if offers[bindings.OutputBinding](s) {
		pb.RegisterOutputBindingServer(rpc, outputService{})
	}
	if offers[secretstores.SecretStore](s) {
		pb.RegisterSecretStoreServer(rpc, secretService{})
	}
	reflection.Register(rpc)
}

// offers reports whether the services for a T are needed. A runtime learns from them what a single type can do.
func offers[T any](s *server) bool {
	if len(s.types) != 1 {
		return true
	}
	_, ok := s.types[0].New(s.logger("component")).(T)
	return ok
}

// Loggers by name. Dapr's are shared by name, and cannot be configured while they are in use.
var loggers sync.Map

func (s *server) logger(name string) logger.Logger {
	get, _ := loggers.LoadOrStore(name, sync.OnceValue(func() logger.Logger {
		log := logger.NewLogger(name)
		log.EnableJSONOutput(true)
		log.SetOutput(os.Stderr)
		log.SetOutputLevel(s.level)
		return log
	}))
	return get.(func() logger.Logger)()
}
