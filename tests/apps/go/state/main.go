// Reads and writes state with Dapr's own components for Redis and PostgreSQL, so that a test can share data with them.
// HOST is the address of a Redis, or v1= or v2= followed by the connection string of a PostgreSQL.
//
//	state HOST get KEY                     prints the etag, and the value on the next line
//	state HOST set KEY VALUE [ETAG [TTL]]  an empty ETAG is none; TTL is in seconds
//	state HOST delete KEY [ETAG]
package main

import (
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/dapr/components-contrib/metadata"
	"github.com/dapr/components-contrib/state"
	postgres1 "github.com/dapr/components-contrib/state/postgresql/v1"
	postgres2 "github.com/dapr/components-contrib/state/postgresql/v2"
	"github.com/dapr/components-contrib/state/redis"
	"github.com/dapr/kit/logger"
)

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func open(host string) (state.Store, map[string]string) {
	log := logger.NewLogger("state")
	log.SetOutput(os.Stderr)
	switch version, url, _ := strings.Cut(host, "="); version {
	case "v1":
		return postgres1.NewPostgreSQLStateStore(log), map[string]string{"connectionString": url}
	case "v2":
		return postgres2.NewPostgreSQLStateStore(log), map[string]string{"connectionString": url}
	default:
		return redis.NewRedisStateStore(log), map[string]string{"redisHost": host}
	}
}

func run(words []string) error {
	if len(words) < 3 {
		return fmt.Errorf("usage: state HOST get|set|delete KEY ...")
	}
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	store, settings := open(words[0])
	if err := store.Init(ctx, state.Metadata{Base: metadata.Base{Properties: settings}}); err != nil {
		return err
	}
	word := func(at int) string {
		if at < len(words) {
			return words[at]
		}
		return ""
	}
	var etag *string
	key := words[2]
	switch words[1] {
	case "get":
		found, err := store.Get(ctx, &state.GetRequest{Key: key})
		if err != nil {
			return err
		}
		if found.ETag != nil {
			fmt.Print(*found.ETag)
		}
		fmt.Printf("\n%s\n", found.Data)
		return nil
	case "set":
		if given := word(4); given != "" {
			etag = &given
		}
		request := state.SetRequest{Key: key, Value: []byte(word(3)), ETag: etag, Metadata: map[string]string{}}
		if lifetime := word(5); lifetime != "" {
			request.Metadata["ttlInSeconds"] = lifetime
		}
		return store.Set(ctx, &request)
	case "delete":
		if given := word(3); given != "" {
			etag = &given
		}
		return store.Delete(ctx, &state.DeleteRequest{Key: key, ETag: etag})
	default:
		return fmt.Errorf("there is no %s", words[1])
	}
}
