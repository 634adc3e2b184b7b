// Handlers of every kind that record when they start and end: a gRPC app. See tests/it/once.rs.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/dapr/durabletask-go/workflow"
	"github.com/dapr/go-sdk/client"
	"github.com/dapr/go-sdk/service/common"
	"github.com/dapr/go-sdk/service/grpc"
	"google.golang.org/protobuf/types/known/anypb"
)

var journal = must(os.OpenFile(os.Getenv("JOURNAL"), os.O_WRONLY|os.O_APPEND, 0))

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func released() bool {
	_, err := os.Stat(os.Getenv("RELEASE"))
	return err == nil
}

func work(kind, name, tick string) string {
	line := fmt.Sprintf("\t%s\t%s\t%s\t%s\n", os.Getenv("INSTANCE"), kind, name, tick)
	must(journal.WriteString("start" + line))
	if name == "held" {
		for !released() {
			time.Sleep(50 * time.Millisecond)
		}
	} else {
		takes, _, _ := strings.Cut(name, "-")
		time.Sleep(must(time.ParseDuration(takes)))
	}
	must(journal.WriteString("end" + line))
	return name
}

func parent(ctx *workflow.WorkflowContext) (any, error) {
	var name string
	check(ctx.GetInput(&name))
	first := ctx.CallActivity(step, workflow.WithActivityInput([]string{"activity", name}))
	second := ctx.CallChildWorkflow(child, workflow.WithChildWorkflowInput(name))
	results := make([]string, 2)
	err := errors.Join(first.Await(&results[0]), second.Await(&results[1]))
	return results, err
}

func child(ctx *workflow.WorkflowContext) (any, error) {
	var name, result string
	check(ctx.GetInput(&name))
	err := ctx.CallActivity(step, workflow.WithActivityInput([]string{"child", name})).Await(&result)
	return result, err
}

func step(ctx workflow.ActivityContext) (any, error) {
	var asked []string
	check(ctx.GetInput(&asked))
	return work(asked[0], asked[1], ""), nil
}

func main() {
	registry := workflow.NewRegistry()
	check(errors.Join(registry.AddWorkflow(parent), registry.AddWorkflow(child), registry.AddActivity(step)))
	dapr, workflows := must(client.NewClient()), must(client.NewWorkflowClient())
	check(workflows.StartWorker(context.Background(), registry))

	app := must(grpc.NewService("127.0.0.1:" + os.Getenv("APP_PORT")))
	topic := &common.Subscription{PubsubName: "pubsub", Topic: "work"}
	check(app.AddTopicEventHandler(topic, func(_ context.Context, event *common.TopicEvent) (bool, error) {
		var data struct{ Name string }
		check(event.Struct(&data))
		work("event", data.Name, "")
		return false, nil
	}))
	for name := range strings.SplitSeq(os.Getenv("JOBS"), ",") {
		check(app.AddJobEventHandler("job-"+name, func(context.Context, *common.JobEvent) error {
			work("job", name, "")
			return nil
		}))
	}
	for name := range strings.SplitSeq(os.Getenv("BINDINGS"), ",") {
		check(app.AddBindingInvocationHandler("tick-"+name, func(_ context.Context, event *common.BindingEvent) ([]byte, error) {
			work("binding", name, event.Metadata["readTimeUTC"])
			return nil, nil
		}))
	}
	check(app.AddServiceInvocationHandler("begin", func(ctx context.Context, call *common.InvocationEvent) (*common.Content, error) {
		name := string(call.Data)
		must(workflows.ScheduleWorkflow(ctx, "parent", workflow.WithInput(name), workflow.WithInstanceID(name)))
		check(dapr.PublishEvent(ctx, "pubsub", "work", map[string]string{"name": name}))
		job := client.NewJob("job-"+name, client.WithJobDueTime("10ms"), client.WithJobData(&anypb.Any{}))
		return &common.Content{}, dapr.ScheduleJob(ctx, job)
	}))
	check(app.Start())
}
