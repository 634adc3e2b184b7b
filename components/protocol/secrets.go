// Secret stores.

package protocol

import (
	"context"

	"github.com/dapr/components-contrib/metadata"
	"github.com/dapr/components-contrib/secretstores"
	pb "github.com/dapr/dapr/pkg/proto/components/v1"
)

type secretService struct{}

func (secretService) Init(ctx context.Context, r *pb.SecretStoreInitRequest) (*pb.SecretStoreInitResponse, error) {
	return &pb.SecretStoreInitResponse{}, create(ctx, r.Metadata, func(store secretstores.SecretStore, base metadata.Base) error {
		return store.Init(ctx, secretstores.Metadata{Base: base})
	})
}

func (secretService) Ping(ctx context.Context, _ *pb.PingRequest) (*pb.PingResponse, error) {
	return ping[secretstores.SecretStore](ctx)
}

func (secretService) Features(ctx context.Context, _ *pb.FeaturesRequest) (*pb.FeaturesResponse, error) {
	store, err := instance[secretstores.SecretStore](ctx)
	if err != nil {
		return nil, err
	}
	return &pb.FeaturesResponse{Features: words(store.Features())}, nil
}

func (secretService) Get(ctx context.Context, r *pb.GetSecretRequest) (*pb.GetSecretResponse, error) {
	store, err := instance[secretstores.SecretStore](ctx)
	if err != nil {
		return nil, err
	}
	found, err := store.GetSecret(ctx, secretstores.GetSecretRequest{Name: r.Key, Metadata: writable(r.Metadata)})
	return &pb.GetSecretResponse{Data: found.Data}, err
}

func (secretService) BulkGet(ctx context.Context, r *pb.BulkGetSecretRequest) (*pb.BulkGetSecretResponse, error) {
	store, err := instance[secretstores.SecretStore](ctx)
	if err != nil {
		return nil, err
	}
	found, err := store.BulkGetSecret(ctx, secretstores.BulkGetSecretRequest{Metadata: writable(r.Metadata)})
	response := &pb.BulkGetSecretResponse{Data: map[string]*pb.SecretResponse{}}
	for name, values := range found.Data {
		response.Data[name] = &pb.SecretResponse{Secrets: values}
	}
	return response, err
}
