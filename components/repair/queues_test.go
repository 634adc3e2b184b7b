package repair

import (
	"context"
	"testing"
	"time"

	"github.com/dapr/components-contrib/pubsub"
)

type heldBroker struct {
	pubsub.PubSub
	handle pubsub.Handler
}

func (b *heldBroker) Subscribe(_ context.Context, _ pubsub.SubscribeRequest, handle pubsub.Handler) error {
	b.handle = handle
	return nil
}

func TestACopyOfAMessageInFlightStaysInSQS(t *testing.T) {
	broker := &heldBroker{}
	deliver := func(text string) error { return broker.handle(t.Context(), &pubsub.NewMessage{Data: []byte(text)}) }
	isFirst := true
	check(t, snsBroker{broker}.Subscribe(t.Context(), pubsub.SubscribeRequest{}, func(context.Context, *pubsub.NewMessage) error {
		if !isFirst {
			return nil
		}
		isFirst = false
		time.Sleep(copyDelayMin)
		if err := deliver("slow"); err != errInFlight {
			t.Errorf("the copy got %v", err)
		}
		return deliver("other")
	}))
	check(t, deliver("slow"))
	check(t, deliver("slow"))
}
