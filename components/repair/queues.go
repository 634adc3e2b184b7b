// SNS, SQS and Azure's Storage Queues.

package repair

import (
	"context"
	"time"
	"unicode/utf8"

	"github.com/dapr/components-contrib/bindings"
	"github.com/dapr/components-contrib/pubsub"
	"github.com/dapr/kit/logger"
)

const errorPause = time.Second

var snsDefaults = map[string]string{
	// The component deletes a message unprocessed when it has received it this often. With its default of 10, an app that
	// is down for 100 seconds loses messages.
	"messageRetryLimit": "2000000000",
	// Without a limit, it reads the whole queue into memory, and again after each visibility timeout.
	"concurrencyLimit": "100",
}

type sns struct{ pubsub.PubSub }

func newSNS(broker pubsub.PubSub, _ logger.Logger) pubsub.PubSub { return sns{broker} }

func (s sns) Init(ctx context.Context, settings pubsub.Metadata) error {
	for name, value := range snsDefaults {
		if _, isSet := settings.GetProperty(name); !isSet {
			settings.Properties[name] = value
		}
	}
	return s.PubSub.Init(ctx, settings)
}

func (s sns) Publish(ctx context.Context, request *pubsub.PublishRequest) error {
	if !utf8.Valid(request.Data) {
		return errNotText
	}
	return s.PubSub.Publish(ctx, request)
}

type sqsBinding struct{ bindings.InputOutputBinding }

func newSQSBinding(construct func(logger.Logger) any, log logger.Logger) any {
	return sqsBinding{withPauses(construct, log).(bindings.InputOutputBinding)}
}

func (s sqsBinding) Invoke(ctx context.Context, request *bindings.InvokeRequest) (*bindings.InvokeResponse, error) {
	if !utf8.Valid(request.Data) {
		return nil, errNotText
	}
	return s.InputOutputBinding.Invoke(ctx, request)
}

// withPauses is for components that log a failed poll and poll again at once. Their logger is the only place to wait.
func withPauses(construct func(logger.Logger) any, log logger.Logger) any {
	return construct(pausingLogger{log})
}

type pausingLogger struct{ logger.Logger }

func (l pausingLogger) Errorf(format string, arguments ...any) {
	l.Logger.Errorf(format, arguments...)
	time.Sleep(errorPause)
}
