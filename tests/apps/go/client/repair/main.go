// Workflows with bugs that the new version has fixed, for `tests/it/repairs.rs`, which describes the cases.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/dapr/durabletask-go/workflow"
	"github.com/dapr/go-sdk/client"
)

var (
	isOld = os.Getenv("VERSION") == "old"
	tried sync.Map
)

func work(ctx workflow.ActivityContext) (any, error) {
	var step string
	if err := ctx.GetInput(&step); err != nil {
		return nil, err
	}
	fmt.Println("ran", step, ctx.GetTaskExecutionID())
	_, wasTried := tried.LoadOrStore(step, true)
	if isOld && strings.HasSuffix(step, "/mail") || !wasTried && strings.HasSuffix(step, "/flaky") {
		return nil, fmt.Errorf("%s is down", step)
	}
	return "done", nil
}

func order(ctx *workflow.WorkflowContext) (any, error) {
	var kind string
	if err := ctx.GetInput(&kind); err != nil {
		return nil, err
	}
	step := func(name string, options ...workflow.CallActivityOption) workflow.Task {
		return ctx.CallActivity(work, append(options, workflow.WithActivityInput(ctx.ID()+"/"+name))...)
	}
	if isOld && kind == "start" {
		return nil, errors.New("currency")
	}
	if err := step("charge").Await(nil); err != nil {
		return nil, err
	}
	if isOld && kind == "code" {
		return nil, errors.New("currency")
	}
	result := "done"
	var err error
	switch kind {
	case "step":
		err = step("mail").Await(&result)
	case "fan-out":
		thrice := workflow.WithActivityRetryPolicy(&workflow.RetryPolicy{MaxAttempts: 3, InitialRetryInterval: 10 * time.Millisecond})
		mail := step("mail", thrice)
		flaky := step("flaky", thrice)
		// The second attempt at flaky begins only after the last failure of mail.
		err = errors.Join(mail.Await(nil), flaky.Await(nil))
	case "child":
		id := workflow.WithChildWorkflowInstanceID(ctx.ID() + "-child")
		err = ctx.CallChildWorkflow("order", workflow.WithChildWorkflowInput("step"), id).Await(&result)
	case "compensates":
		if err = step("mail").Await(nil); err != nil {
			err = errors.Join(err, step("refund").Await(nil))
		}
	}
	if err != nil {
		return nil, err
	}
	return result, ctx.WaitForExternalEvent("packed", time.Hour).Await(nil)
}

func main() {
	registry := workflow.NewRegistry()
	connected, err := client.NewWorkflowClient()
	err = errors.Join(err, registry.AddWorkflow(order), registry.AddWorkflowN("patient", order), registry.AddActivity(work))
	if err == nil {
		err = connected.StartWorker(context.Background(), registry)
	}
	if err != nil {
		panic(err)
	}
	select {}
}
