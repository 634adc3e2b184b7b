// An actor with state, a reminder and a timer. It is called over gRPC, and gets its callbacks over HTTP.
package main

import (
	"context"
	"fmt"
	"os"
	"time"

	"github.com/dapr/go-sdk/actor"
	"github.com/dapr/go-sdk/client"
	"github.com/dapr/go-sdk/service/http"
)

var fired = make(chan string, 2)

type Counter struct{ actor.ServerImplBaseCtx }

func (*Counter) Type() string { return "Counter" }

func (c *Counter) Add(ctx context.Context, amount int64) (int64, error) {
	var count int64
	if found, err := c.GetStateManager().Contains(ctx, "count"); err != nil {
		return 0, err
	} else if found {
		if err := c.GetStateManager().Get(ctx, "count", &count); err != nil {
			return 0, err
		}
	}
	return count + amount, c.GetStateManager().Set(ctx, "count", count+amount)
}

func (*Counter) Tick(_ context.Context, text string) error {
	fired <- text
	return nil
}

func (*Counter) ReminderCall(_ string, state []byte, _, _ string) { fired <- string(state) }

func check(name string, got, want any, err error) {
	if err != nil || got != want {
		fmt.Printf("check actor.%s FAILED: %v, %v\n", name, got, err)
		os.Exit(1)
	}
	fmt.Printf("check actor.%s ok\n", name)
}

func next() string {
	select {
	case text := <-fired:
		return text
	case <-time.After(30 * time.Second):
		return "nothing"
	}
}

func main() {
	app := http.NewService("127.0.0.1:" + os.Getenv("APP_PORT"))
	app.RegisterActorImplFactoryContext(func() actor.ServerContext { return &Counter{} })
	go app.Start()
	ctx := context.Background()
	dapr, err := client.NewClient()
	check("client", nil, nil, err)
	for _, want := range []string{"20", "40"} {
		sum, err := dapr.InvokeActor(ctx, &client.InvokeActorRequest{ActorType: "Counter", ActorID: "a-1", Method: "Add", Data: []byte("20")})
		check("call", nil, nil, err)
		check("sum", string(sum.Data), want, nil)
	}
	stored, err := dapr.GetActorState(ctx, &client.GetActorStateRequest{ActorType: "Counter", ActorID: "a-1", KeyName: "count"})
	check("read", nil, nil, err)
	check("state", string(stored.Data), "40", nil)
	err = dapr.RegisterActorReminder(ctx, &client.RegisterActorReminderRequest{ActorType: "Counter", ActorID: "a-1", Name: "later", DueTime: "100ms", Data: []byte("hello")})
	check("reminder", next(), "hello", err)
	err = dapr.RegisterActorTimer(ctx, &client.RegisterActorTimerRequest{ActorType: "Counter", ActorID: "a-1", Name: "tick", DueTime: "100ms", Data: []byte(`"tock"`), CallBack: "Tick"})
	check("timer", next(), "tock", err)
}
