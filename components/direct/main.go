// Direct calls the component state.mysql without runtime or protocol, for `cargo xtask bench companion`.
//
//	direct -connection DSN -clients 64 -keys 1000 -value TEXT -time 1s set|get
//
// It prints the operations per second.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dapr/components-contrib/metadata"
	"github.com/dapr/components-contrib/state"
	"github.com/dapr/components-contrib/state/mysql"
	"github.com/dapr/kit/logger"

	"outrigger.dev/outrigger.git/components/repair"
)

var (
	connection = flag.String("connection", "", "the component's connectionString")
	clients    = flag.Int("clients", 1, "how many call at once")
	keys       = flag.Int64("keys", 1, "how many keys they use")
	value      = flag.String("value", "", "what they write")
	duration   = flag.Duration("time", time.Second, "how long they call")
)

func main() {
	flag.Parse()
	ctx := context.Background()
	logs := logger.NewLogger("direct")
	logs.SetOutput(os.Stderr)
	// With the companion's connection pool, which makes the component faster.
	store := repair.Of("state/mysql", mysql.NewMySQLStateStore)(logs).(state.Store)
	settings := metadata.Base{Properties: map[string]string{"connectionString": *connection}}
	if err := store.Init(ctx, state.Metadata{Base: settings}); err != nil {
		log.Fatal(err)
	}
	call := func(key string) error {
		if flag.Arg(0) == "set" {
			return store.Set(ctx, &state.SetRequest{Key: key, Value: []byte(*value)})
		}
		_, err := store.Get(ctx, &state.GetRequest{Key: key})
		return err
	}
	rate(call) // Fills the pool.
	fmt.Println(rate(call))
}

func rate(call func(key string) error) float64 {
	var count atomic.Int64
	var callers sync.WaitGroup
	start := time.Now()
	for range *clients {
		callers.Go(func() {
			for time.Since(start) < *duration {
				if err := call("direct-" + strconv.FormatInt(count.Add(1)%*keys, 10)); err != nil {
					log.Fatal(err)
				}
			}
		})
	}
	callers.Wait()
	return float64(count.Load()) / time.Since(start).Seconds()
}
