// The reading side of the MQTT binding.

package repair

import (
	"context"
	"sync/atomic"

	"github.com/dapr/components-contrib/bindings"
	"github.com/dapr/components-contrib/pubsub"
	"github.com/dapr/kit/logger"
)

// mqttBinding reads through the repaired broker, in the session that the binding would use.
type mqttBinding struct {
	bindings.InputOutputBinding
	log      logger.Logger
	settings bindings.Metadata
	broker   atomic.Pointer[mqtt] // That of the last Read.
}

func newMQTTBinding(binding bindings.InputOutputBinding, log logger.Logger) bindings.InputOutputBinding {
	return &mqttBinding{InputOutputBinding: binding, log: log}
}

func (b *mqttBinding) Init(ctx context.Context, settings bindings.Metadata) error {
	b.settings = settings
	return b.InputOutputBinding.Init(ctx, settings)
}

func (b *mqttBinding) Read(ctx context.Context, handle bindings.Handler) error {
	var settings pubsub.Metadata
	settings.Properties = map[string]string{}
	for _, name := range []string{"url", "consumerID", "cleanSession", "discardTopics", "caCert", "clientCert", "clientKey"} {
		if value, ok := b.settings.GetProperty(name); ok {
			settings.Properties[name] = value
		}
	}
	settings.Properties["consumerID"] += "-consumer"
	broker := &mqtt{log: b.log}
	err := broker.Init(ctx, settings)
	context.AfterFunc(ctx, func() { _ = broker.Close() })
	if err != nil {
		return err
	}
	b.broker.Store(broker)
	topic, _ := b.settings.GetProperty("topic")
	return broker.Subscribe(ctx, pubsub.SubscribeRequest{Topic: topic}, func(ctx context.Context, message *pubsub.NewMessage) error {
		_, err := handle(ctx, &bindings.ReadResponse{Data: message.Data, Metadata: map[string]string{"topic": message.Topic}})
		return err
	})
}

func (b *mqttBinding) Stall() string {
	if broker := b.broker.Load(); broker != nil {
		return broker.Stall()
	}
	return ""
}
