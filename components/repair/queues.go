// SNS, SQS and Azure's Storage Queues.

package repair

import (
	"context"
	"crypto/sha256"
	"errors"
	"strconv"
	"strings"
	"sync"
	"time"
	"unicode/utf8"

	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/smithy-go/middleware"
	"github.com/dapr/components-contrib/bindings"
	"github.com/dapr/components-contrib/pubsub"
	"github.com/dapr/kit/logger"
	kitstrings "github.com/dapr/kit/strings"
	"google.golang.org/grpc/codes"

	"outrigger.dev/outrigger.git/components/protocol"
)

const (
	errorPause    = time.Second
	deleteTimeout = 30 * time.Second
	// Less than the shortest visibility timeout. An equal message that comes sooner is no copy.
	copyDelayMin = 500 * time.Millisecond
)

var errInFlight = errors.New("the app is still handling this message")

var snsDefaults = map[string]string{
	// The component deletes a message unprocessed when it has received it this often. With its default of 10, an app that
	// is down for 100 seconds loses messages.
	"messageRetryLimit": "2000000000",
	// Without a limit, it reads the whole queue into memory, and again after each visibility timeout.
	"concurrencyLimit": "100",
}

type snsBroker struct{ pubsub.PubSub }

func newSNS(broker pubsub.PubSub, _ logger.Logger) pubsub.PubSub { return snsBroker{broker} }

func (s snsBroker) Init(ctx context.Context, settings pubsub.Metadata) error {
	for name, value := range snsDefaults {
		if _, isSet := settings.GetProperty(name); !isSet {
			settings.Properties[name] = value
		}
	}
	if err := s.PubSub.Init(ctx, settings); err != nil {
		return err
	}
	client := private[*sqs.Client](s.PubSub, "sqsClient")
	*client = sqs.New((*client).Options(), sqs.WithAPIOptions(func(stack *middleware.Stack) error {
		return stack.Initialize.Add(middleware.InitializeMiddlewareFunc("finishDeletes", finishDeletes), middleware.Before)
	}))
	return nil
}

// finishDeletes keeps the end of a subscription from cancelling its last acknowledgements.
func finishDeletes(
	ctx context.Context, input middleware.InitializeInput, next middleware.InitializeHandler,
) (middleware.InitializeOutput, middleware.Metadata, error) {
	if _, isDelete := input.Parameters.(*sqs.DeleteMessageInput); isDelete {
		detached, cancel := context.WithTimeout(context.WithoutCancel(ctx), deleteTimeout)
		defer cancel()
		ctx = detached
	}
	return next.HandleInitialize(ctx, input)
}

// Subscribe leaves the copies of a message in the queue. SQS sends one after each visibility timeout for as long as the
// runtime retries, and they would take up all of concurrencyLimit.
func (s snsBroker) Subscribe(ctx context.Context, request pubsub.SubscribeRequest, handle pubsub.Handler) error {
	var arrivals sync.Map // Of the messages in flight, by their hashes. The component passes on no id.
	return s.PubSub.Subscribe(ctx, request, func(ctx context.Context, message *pubsub.NewMessage) error {
		hash := sha256.Sum256(message.Data)
		arrival, isInFlight := arrivals.LoadOrStore(hash, time.Now())
		if !isInFlight {
			defer arrivals.Delete(hash)
		} else if time.Since(arrival.(time.Time)) >= copyDelayMin {
			return errInFlight
		}
		return handle(ctx, message)
	})
}

func (s snsBroker) Publish(ctx context.Context, request *pubsub.PublishRequest) error {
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

type storageQueue struct {
	bindings.InputOutputBinding
	encodesBase64 bool
}

func newStorageQueue(construct func(logger.Logger) any, log logger.Logger) any {
	return &storageQueue{InputOutputBinding: withPauses(construct, log).(bindings.InputOutputBinding)}
}

func (q *storageQueue) Init(ctx context.Context, settings bindings.Metadata) error {
	encodes, _ := settings.GetProperty("encodeBase64")
	q.encodesBase64 = kitstrings.IsTruthy(encodes)
	return q.InputOutputBinding.Init(ctx, settings)
}

// Invoke refuses what the service's XML would replace.
func (q *storageQueue) Invoke(ctx context.Context, request *bindings.InvokeRequest) (*bindings.InvokeResponse, error) {
	rule := asXMLText
	if q.encodesBase64 {
		rule = asGoString
	}
	return ruledBinding{q.InputOutputBinding, rule}.Invoke(ctx, request)
}

func asXMLText(data []byte) ([]byte, error) {
	data, err := asGoString(data)
	message, notQuoted := strconv.Unquote(string(data))
	if notQuoted != nil {
		message = string(data)
	}
	isNotXML := func(r rune) bool {
		return r < ' ' && !strings.ContainsRune("\t\n\r", r) || r == '\ufffe' || r == '\uffff'
	}
	if !utf8.ValidString(message) || strings.ContainsFunc(message, isNotXML) {
		return nil, protocol.Refuse(codes.InvalidArgument, "data with control characters, or that is not UTF-8, needs the setting encodeBase64")
	}
	return data, err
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
