// Offers a component of Dapr's collection to the runtime beside it, by gRPC on a Unix socket.
package main

import (
	"cmp"
	"context"
	"log"
	"os"
	"path/filepath"

	chosen "github.com/dapr/components-contrib/state/in-memory"
	"github.com/dapr/kit/logger"

	"outrigger.dev/outrigger.git/components/protocol"
)

// The one line to change, with the import above it: a constructor of the collection, or your own.
func create(log logger.Logger) any { return chosen.NewInMemoryStateStore(log) }

// The component file has this name behind the first dot of its type.
const name = "from-dapr"

func main() {
	folder := cmp.Or(os.Getenv("DAPR_COMPONENTS_SOCKETS_FOLDER"), "/tmp/dapr-components-sockets")
	if err := os.MkdirAll(folder, 0o700); err != nil {
		log.Fatal(err)
	}
	listener, err := protocol.Listen(filepath.Join(folder, name+".sock"))
	if err != nil {
		log.Fatal(err)
	}
	log.Fatal(protocol.Serve(context.Background(), listener, logger.InfoLevel, protocol.Type{New: create}))
}
