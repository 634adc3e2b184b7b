// MQTT. This replaces the broker component, with its settings, and the reading side of the binding.
//
// A broker sends a session's waiting messages as soon as the client connects. The components have no handler yet, and
// drop them without an acknowledgement, as they do when a handler fails. The broker sends such messages again only on
// the next connection, and sends no others once a few are open. So here a message waits until a handler has taken it.

package repair

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/dapr/components-contrib/bindings"
	"github.com/dapr/components-contrib/pubsub"
	mqtt3 "github.com/dapr/components-contrib/pubsub/mqtt3"
	"github.com/dapr/kit/logger"
	"github.com/dapr/kit/metadata"
	kitstrings "github.com/dapr/kit/strings"
	paho "github.com/eclipse/paho.mqtt.golang"
	"google.golang.org/grpc/codes"

	"outrigger.dev/outrigger.git/components/protocol"
)

const (
	redeliveryPause      = 500 * time.Millisecond
	reconnectPauseMax    = 5 * time.Second
	brokerTimeout        = 20 * time.Second
	disconnectMillis     = 100
	qosMax               = 2
	subscriptionRejected = 0x80
	// After so many attempts, a waiting message is logged.
	attemptsUntilWarning = 120
)

type mqttSubscription struct {
	ctx    context.Context
	handle pubsub.Handler
}

type mqtt struct {
	pubsub.PubSub
	log      logger.Logger
	client   paho.Client
	settings struct {
		URL          string
		ConsumerID   string
		Qos          byte
		Retain       bool
		CleanSession bool
		// Topic filters, separated by commas, that an earlier version of the app has left in the session.
		DiscardTopics string
	}

	mutex         sync.Mutex
	subscriptions map[string]mqttSubscription // By topic filter.
	// Ends with the current connection. Its messages cannot be acknowledged later, and the broker sends them again.
	connection   context.Context
	disconnected context.CancelFunc
}

func newMQTT(broker pubsub.PubSub, log logger.Logger) pubsub.PubSub {
	m := &mqtt{PubSub: broker, log: log, subscriptions: map[string]mqttSubscription{}}
	m.settings.Qos = 1
	m.connection, m.disconnected = context.WithCancel(context.Background())
	return m
}

// Init replaces the component's. If that fails, its client goes on trying, and later takes the session from its successor.
func (m *mqtt) Init(ctx context.Context, settings pubsub.Metadata) error {
	if err := metadata.DecodeMetadata(settings.Properties, &m.settings); err != nil {
		return err
	}
	address, err := url.Parse(m.settings.URL)
	if err != nil || address.Host == "" || m.settings.ConsumerID == "" || m.settings.Qos > qosMax {
		return errors.New("MQTT needs a url such as tcp://HOST:1883, a consumerID, and a qos of 0, 1 or 2")
	}
	certificates, err := pubsub.TLS(settings.Properties)
	if err != nil {
		return err
	}
	tls, err := pubsub.ConvertTLSPropertiesToTLSConfig(certificates)
	if err != nil {
		return err
	}
	password, _ := address.User.Password()
	options := paho.NewClientOptions().AddBroker(address.Scheme + "://" + address.Host + address.Path).SetTLSConfig(tls)
	options.SetUsername(address.User.Username()).SetPassword(password)
	options.SetClientID(m.settings.ConsumerID).SetCleanSession(m.settings.CleanSession)
	options.SetDefaultPublishHandler(m.receive).SetOrderMatters(false).SetAutoAckDisabled(true)
	options.SetOnConnectHandler(m.resubscribe).SetMaxReconnectInterval(reconnectPauseMax)
	options.SetConnectionLostHandler(func(_ paho.Client, err error) { m.log.Warnf("the connection to the broker is lost: %v", err) })
	options.SetReconnectingHandler(func(paho.Client, *paho.ClientOptions) { m.abandonMessages() })
	m.client = paho.NewClient(options)
	return await(ctx, m.client.Connect())
}

func (m *mqtt) Close() error {
	if m.client != nil {
		m.client.Disconnect(disconnectMillis)
	}
	m.abandonMessages()
	return nil
}

func (m *mqtt) Ping(context.Context) error {
	if !m.client.IsConnectionOpen() {
		return protocol.Refuse(codes.Unavailable, "there is no connection to the broker")
	}
	return nil
}

func (m *mqtt) Publish(ctx context.Context, request *pubsub.PublishRequest) error {
	retain, err := strconv.ParseBool(cmp.Or(request.Metadata["retain"], strconv.FormatBool(m.settings.Retain)))
	if err != nil {
		return protocol.Refuse(codes.InvalidArgument, "retain must be true or false")
	}
	// The broker would hang up, and the client would send the message again on every connection.
	if request.Topic == "" || strings.ContainsAny(request.Topic, "#+\x00") {
		return protocol.Refuse(codes.InvalidArgument, "MQTT cannot publish to %q", request.Topic)
	}
	connection, _ := m.current()
	if err := m.Ping(ctx); err != nil {
		return err
	}
	if err := await(ctx, m.client.Publish(request.Topic, m.settings.Qos, retain, request.Data)); err != nil {
		return err
	}
	// When the client reconnects, it reports open messages as sent before the broker has confirmed them.
	if connection.Err() != nil {
		return errors.New("the connection was lost before the broker confirmed the message")
	}
	return nil
}

func (m *mqtt) abandonMessages() {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	m.disconnected()
	m.connection, m.disconnected = context.WithCancel(context.Background())
}

// current returns the connection's context, and the subscriptions that have not ended.
func (m *mqtt) current() (context.Context, map[string]mqttSubscription) {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	maps.DeleteFunc(m.subscriptions, func(_ string, s mqttSubscription) bool { return s.ctx.Err() != nil })
	return m.connection, maps.Clone(m.subscriptions)
}

func (m *mqtt) Subscribe(ctx context.Context, request pubsub.SubscribeRequest, handle pubsub.Handler) error {
	if slices.Contains(m.discarded(), request.Topic) {
		return protocol.Refuse(codes.InvalidArgument, "%s is in discardTopics", request.Topic)
	}
	m.mutex.Lock()
	m.subscriptions[request.Topic] = mqttSubscription{ctx, handle}
	m.mutex.Unlock()
	if m.settings.CleanSession || kitstrings.IsTruthy(request.Metadata["unsubscribeOnClose"]) {
		context.AfterFunc(ctx, func() { m.client.Unsubscribe(request.Topic) })
	}
	return m.subscribe(ctx, request.Topic)
}

func (m *mqtt) subscribe(ctx context.Context, filter string) error {
	token := m.client.Subscribe(filter, m.settings.Qos, nil)
	if err := await(ctx, token); err != nil {
		return err
	}
	for _, code := range token.(*paho.SubscribeToken).Result() {
		if code == subscriptionRejected {
			return fmt.Errorf("the broker rejects a subscription to %s", filter)
		}
	}
	return nil
}

func (m *mqtt) resubscribe(paho.Client) {
	connection, subscriptions := m.current()
	for _, filter := range m.discarded() {
		m.client.Unsubscribe(filter) // If this fails, the messages are still discarded.
	}
	for filter, subscription := range subscriptions {
		go func() {
			for connection.Err() == nil && subscription.ctx.Err() == nil {
				err := m.subscribe(connection, filter)
				if err == nil {
					return
				}
				m.log.Errorf("cannot subscribe to %s again: %v", filter, err)
				time.Sleep(reconnectPauseMax)
			}
		}()
	}
}

func (m *mqtt) discarded() []string {
	filters := strings.Split(m.settings.DiscardTopics, ",")
	for i, filter := range filters {
		filters[i] = strings.TrimSpace(filter)
	}
	return slices.DeleteFunc(filters, func(filter string) bool { return filter == "" })
}

// receive runs in a goroutine for each message. The broker limits their number, except at QoS 0.
func (m *mqtt) receive(_ paho.Client, received paho.Message) {
	connection, _ := m.current()
	message := &pubsub.NewMessage{
		Topic:    received.Topic(),
		Data:     received.Payload(),
		Metadata: map[string]string{"retained": strconv.FormatBool(received.Retained())},
	}
	served := map[string]bool{}
	for attempt := 1; connection.Err() == nil; attempt++ {
		err := m.deliver(connection, message, served)
		if err == nil || received.Qos() == 0 {
			received.Ack()
			return
		}
		if attempt == attemptsUntilWarning {
			m.log.Warnf("a message on %s is still not acknowledged, which can hold up others: %v", message.Topic, err)
		}
		time.Sleep(redeliveryPause)
	}
}

// deliver passes message to the matching subscriptions that are not yet in served.
func (m *mqtt) deliver(ctx context.Context, message *pubsub.NewMessage, served map[string]bool) error {
	_, subscriptions := m.current()
	matches := func(filter string) bool { return matchesTopic(filter, message.Topic) }
	for filter, subscription := range subscriptions {
		if matches(filter) && !served[filter] {
			served[filter] = false // It stays owed if the subscription ends for a while.
			if err := subscription.handle(ctx, message); err != nil {
				return err
			}
			served[filter] = true
		}
	}
	isOwed := len(served) == 0 || slices.Contains(slices.Collect(maps.Values(served)), false)
	if isOwed && !slices.ContainsFunc(m.discarded(), matches) {
		return errors.New("the app does not subscribe to it; if it never will, add the topic to the setting discardTopics")
	}
	return nil
}

func matchesTopic(filter, topic string) bool {
	wanted := strings.Split(strings.TrimPrefix(filter, "$queue/"), "/")
	if len(wanted) > 2 && wanted[0] == "$share" {
		wanted = wanted[2:]
	}
	levels := strings.Split(topic, "/")
	for i, level := range wanted {
		if level == "#" {
			return true
		}
		if i == len(levels) || level != "+" && level != levels[i] {
			return false
		}
	}
	return len(wanted) == len(levels)
}

func await(ctx context.Context, token paho.Token) error {
	select {
	case <-token.Done():
		return token.Error()
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(brokerTimeout):
		return errors.New("the broker does not respond")
	}
}

// mqttBinding reads through the repaired broker, in the session that the binding would use.
type mqttBinding struct {
	bindings.InputOutputBinding
	log      logger.Logger
	settings bindings.Metadata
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
	broker := newMQTT(mqtt3.NewMQTTPubSub(b.log), b.log)
	err := broker.Init(ctx, settings)
	context.AfterFunc(ctx, func() { _ = broker.Close() })
	if err != nil {
		return err
	}
	topic, _ := b.settings.GetProperty("topic")
	return broker.Subscribe(ctx, pubsub.SubscribeRequest{Topic: topic}, func(ctx context.Context, message *pubsub.NewMessage) error {
		_, err := handle(ctx, &bindings.ReadResponse{Data: message.Data, Metadata: map[string]string{"topic": message.Topic}})
		return err
	})
}
