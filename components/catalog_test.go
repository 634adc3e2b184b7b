package main

import (
	"strings"
	"testing"

	"github.com/dapr/components-contrib/bindings"
	"github.com/dapr/components-contrib/pubsub"
	"github.com/dapr/components-contrib/secretstores"
	"github.com/dapr/components-contrib/state"
	"github.com/dapr/kit/logger"
)

// No component is initialised, so none connects.
func TestEachTypeBelongsToItsBlock(t *testing.T) {
	for _, entry := range catalog {
		var block string
		switch entry.New(logger.NewLogger("test")).(type) {
		case state.Store:
			block = "state"
		case pubsub.PubSub:
			block = "pubsub"
		case bindings.InputBinding, bindings.OutputBinding:
			block = "bindings"
		case secretstores.SecretStore:
			block = "secretstores"
		}
		for _, name := range entry.Names {
			if !strings.HasPrefix(name, block+".") {
				t.Errorf("%s is a component for %q", name, block)
			}
		}
	}
}
