package tests

// This file tests what is particular to actors in Go. The scenarios test how they run.

import (
	"context"
	"strings"
	"testing"

	"outrigger.dev/outrigger.git/clients/go/outrigger"
)

type misshapenActor struct{ outrigger.Actor[int] }

func (*misshapenActor) Hold(buyer string) string { return buyer }

func TestAnActorMethodOfAnotherFormIsRefused(t *testing.T) {
	defer func() {
		if err, _ := recover().(error); err == nil || !strings.Contains(err.Error(), "Hold must be") {
			t.Errorf("got %v", err)
		}
	}()
	outrigger.HostActor[misshapenActor](outrigger.NewApp(outrigger.NewClient(outrigger.Config{}).State()))
}

func TestOnlyAMethodOfAnActorCanBeCalled(t *testing.T) {
	closure := func(*misshapenActor, context.Context, int) (int, error) { return 0, nil }
	_, err := outrigger.CallActor(context.Background(), nil, "1", closure, 1)
	if err == nil || !strings.Contains(err.Error(), "not an exported method") {
		t.Errorf("got %v", err)
	}
}
