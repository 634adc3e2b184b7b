// Runs workflows as benches/src/workflow_app.rs does, and prints the rate and the median in ms: load PORT AT-ONCE SECONDS
package main

import (
	"context"
	"fmt"
	"log"
	"log/slog"
	"os"
	"slices"
	"strconv"
	"sync"
	"time"

	"go.temporal.io/sdk/client"
	"go.temporal.io/sdk/worker"
	"go.temporal.io/sdk/workflow"
)

func steps(ctx workflow.Context, number int) (int, error) {
	ctx = workflow.WithStartToCloseTimeout(ctx, time.Minute)
	for range 3 {
		if err := workflow.ExecuteActivity(ctx, add, number).Get(ctx, &number); err != nil {
			return 0, err
		}
	}
	return number, nil
}

func add(number int) (int, error) { return number + 1, nil }

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	atOnce, seconds := must(strconv.Atoi(os.Args[2])), must(strconv.Atoi(os.Args[3]))
	server := must(client.Dial(client.Options{HostPort: "127.0.0.1:" + os.Args[1], Logger: slog.New(slog.DiscardHandler)}))
	runner := worker.New(server, "steps", worker.Options{MaxConcurrentWorkflowTaskPollers: 16, MaxConcurrentActivityTaskPollers: 16})
	runner.RegisterWorkflow(steps)
	runner.RegisterActivity(add)
	must(0, runner.Start())
	one := func() time.Duration {
		ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
		defer cancel()
		begun, result := time.Now(), 0
		run := must(server.ExecuteWorkflow(ctx, client.StartWorkflowOptions{TaskQueue: "steps", EnableEagerStart: true}, steps, 1))
		if err := run.Get(ctx, &result); err != nil || result != 4 {
			log.Fatal(result, err)
		}
		return time.Since(begun)
	}
	one()
	begun, times := time.Now(), make([][]time.Duration, atOnce)
	var clients sync.WaitGroup
	for number := range times {
		clients.Go(func() {
			for time.Since(begun).Seconds() < float64(seconds) {
				times[number] = append(times[number], one())
			}
		})
	}
	clients.Wait()
	all := slices.Concat(times...)
	slices.Sort(all)
	fmt.Printf("%.1f %.3f\n", float64(len(all))/time.Since(begun).Seconds(), all[len(all)/2].Seconds()*1e3)
}
