// Secret stores.

package repair

import (
	"context"

	"github.com/dapr/components-contrib/secretstores"
	"github.com/dapr/kit/logger"
	"google.golang.org/grpc/codes"

	"outrigger.dev/outrigger.git/components/protocol"
)

type secrets struct {
	secretstores.SecretStore
	isAbsent func(error) bool
}

// absentIf tells a missing secret from an outage, by the service's error code.
func absentIf(code string) repair {
	return wrap(func(store secretstores.SecretStore, _ logger.Logger) secretstores.SecretStore {
		return secrets{store, mentions(code)}
	})
}

func (s secrets) GetSecret(ctx context.Context, request secretstores.GetSecretRequest) (secretstores.GetSecretResponse, error) {
	found, err := s.SecretStore.GetSecret(ctx, request)
	if s.isAbsent(err) {
		return found, protocol.Refuse(codes.NotFound, "there is no secret %q", request.Name)
	}
	return found, err
}
