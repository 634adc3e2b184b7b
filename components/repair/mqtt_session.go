// One connection to an MQTT broker, and its session.
//
// A broker sends a session's waiting messages as soon as the client connects. Dapr's components have no handler yet, and
// drop them without an acknowledgement, as they do when a handler fails. The broker sends such messages again only on
// the next connection. So here a message waits until a handler has taken it.

package repair

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dapr/components-contrib/pubsub"
	"github.com/dapr/kit/logger"
	paho "github.com/eclipse/paho.mqtt.golang"
	"google.golang.org/grpc/codes"

	"outrigger.dev/outrigger.git/components/protocol"
)

const (
	redeliveryPause      = 500 * time.Millisecond
	reconnectPauseMax    = 5 * time.Second
	brokerTimeout        = 20 * time.Second
	disconnectMillis     = 100
	subscriptionRejected = 0x80
	// MQTT 3.1 does not say whether a session was present.
	mqtt31 = 3
	// An app opens its subscriptions within this time of each other.
	subscribingTime = 5 * time.Second
	// Subscriptions that the runtime opens together follow each other within this time.
	openingGap = 500 * time.Millisecond
	// After so many attempts, a waiting message is logged.
	attemptsUntilWarning = 120
)

const unreadAdvice = "For a removed trigger, run outrigger topic delete-group with the topic as the trigger had it. " +
	"Otherwise subscribe again or, if no subscription and no trigger of the app reads the topic, add it to the setting discardTopics and restart"

var errNoSubscription = errors.New("the app does not subscribe to it. " + unreadAdvice)

type mqttSubscription struct {
	ctx    context.Context
	handle pubsub.Handler
	// The topic has a session of its own. This one only delivers the messages that it still has.
	hasMoved bool
}

type mqttSession struct {
	log      logger.Logger
	client   paho.Client
	settings mqttSettings
	// Its keys are the messages that wait for a subscription, as *pubsub.NewMessage.
	unclaimed      sync.Map
	hasReconnected atomic.Bool
	// The broker had the session before this connection, or it has had a subscription since.
	isKnown       atomic.Bool
	inFlightCount atomic.Int64
	discardCount  atomic.Uint64
	suspects      sizeSuspects

	mutex         sync.Mutex
	subscriptions map[string]mqttSubscription // By topic filter.
	firstRouted   map[string]time.Time        // By topic filter, also for subscriptions that have ended.
	deleted       []string                    // The topic filters for which an operator has deleted the group.
	openingUntil  time.Time                   // Until then, more subscriptions are expected.
	// Ends with the current connection. Its messages cannot be acknowledged later, and the broker sends them again.
	connection   context.Context
	disconnected context.CancelFunc
}

// connectSession connects with the client id settings.ConsumerID.
func connectSession(ctx context.Context, options paho.ClientOptions, settings mqttSettings, log logger.Logger) (*mqttSession, error) {
	s := &mqttSession{log: log, settings: settings, subscriptions: map[string]mqttSubscription{}, firstRouted: map[string]time.Time{}}
	s.connection, s.disconnected = context.WithCancel(context.Background())
	options.SetClientID(settings.ConsumerID).SetCleanSession(settings.CleanSession)
	options.SetStore(storeWithoutLarge{paho.NewMemoryStore()})
	options.SetDefaultPublishHandler(s.receive).SetOrderMatters(false).SetAutoAckDisabled(true)
	options.SetOnConnectHandler(s.resubscribe).SetMaxReconnectInterval(reconnectPauseMax)
	options.SetConnectionLostHandler(func(_ paho.Client, err error) {
		log.Warnf("the connection of %s to the broker is lost: %v", settings.ConsumerID, err)
	})
	options.SetReconnectingHandler(func(paho.Client, *paho.ClientOptions) {
		s.hasReconnected.Store(true)
		s.abandonMessages()
	})
	s.client = paho.NewClient(&options)
	connecting := s.client.Connect()
	if err := await(ctx, connecting); err != nil {
		s.close()
		return nil, fmt.Errorf("cannot connect with the client id %s: %w", settings.ConsumerID, err)
	}
	connected := s.client.OptionsReader()
	s.isKnown.Store(connecting.(*paho.ConnectToken).SessionPresent() || connected.ProtocolVersion() == mqtt31)
	return s, nil
}

func (s *mqttSession) close() {
	s.client.Disconnect(disconnectMillis)
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.disconnected()
}

func (s *mqttSession) checkConnection() error {
	if !s.client.IsConnectionOpen() {
		return protocol.Refuse(codes.Unavailable, "there is no connection to the broker for the client id %s", s.settings.ConsumerID)
	}
	return nil
}

func (s *mqttSession) publish(ctx context.Context, topic string, retain bool, data []byte) error {
	connection, _ := s.current()
	if err := s.checkConnection(); err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(connection, cancel)()
	err := await(ctx, s.client.Publish(topic, s.settings.Qos, retain, data))
	// When the client reconnects, it reports open messages as sent before the broker has confirmed them.
	isLost := connection.Err() != nil || err != nil && !s.client.IsConnectionOpen()
	switch {
	case isLost && s.suspects.lost(data):
		return protocol.Refuse(codes.InvalidArgument, "the broker hangs up whenever it gets this message, so its %d bytes seem to be too many", len(data))
	case isLost:
		return errors.New("the connection was lost before the broker confirmed the message")
	case err == nil:
		s.suspects.confirmed(data)
	}
	return err
}

// awaitConnection waits until the client has reconnected, but not for ever.
func (s *mqttSession) awaitConnection(ctx context.Context) {
	const checkInterval = 50 * time.Millisecond
	ctx, cancel := context.WithTimeout(ctx, brokerTimeout)
	defer cancel()
	for !s.client.IsConnectionOpen() && ctx.Err() == nil {
		time.Sleep(checkInterval)
	}
}

func (s *mqttSession) abandonMessages() {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.disconnected()
	s.connection, s.disconnected = context.WithCancel(context.Background())
}

// current returns the connection's context, and the subscriptions that have not ended.
func (s *mqttSession) current() (context.Context, map[string]mqttSubscription) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	maps.DeleteFunc(s.subscriptions, func(_ string, it mqttSubscription) bool { return it.ctx.Err() != nil })
	return s.connection, maps.Clone(s.subscriptions)
}

// route passes the messages that match filter to subscription. It does not tell the broker.
func (s *mqttSession) route(filter string, subscription mqttSubscription) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.isKnown.Store(true)
	s.subscriptions[filter] = subscription
	if _, ok := s.firstRouted[filter]; !ok {
		s.firstRouted[filter] = time.Now()
	}
}

// expectSubscriptions announces a subscription. From the first of a session until no more follow, messages wait. A message can
// match a pattern and another subscription, and the one that opens later would miss what the other has acknowledged.
func (s *mqttSession) expectSubscriptions(now time.Time) {
	_, subscriptions := s.current()
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if len(subscriptions) == 0 || now.Before(s.openingUntil) {
		s.openingUntil = now.Add(openingGap)
	}
}

// openingLeft returns how long messages still wait for more subscriptions.
func (s *mqttSession) openingLeft(now time.Time) time.Duration {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	return max(s.openingUntil.Sub(now), 0)
}

// awaitSubscriptions returns the subscriptions once no more are expected.
func (s *mqttSession) awaitSubscriptions() map[string]mqttSubscription {
	for {
		// In this order, because a subscription is announced before it is routed.
		_, subscriptions := s.current()
		left := s.openingLeft(time.Now())
		if left == 0 {
			return subscriptions
		}
		time.Sleep(left)
	}
}

// markDeleted makes the messages of filter unwanted, until a subscription matches them.
func (s *mqttSession) markDeleted(filter string) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	delete(s.firstRouted, filter)
	s.deleted = append(s.deleted, filter)
}

// mayDiscard reports whether a message of topic, which no subscription takes at present, is unwanted. A discarded pattern may
// cover topics that the app reads, so it applies only after the app has subscribed. A deleted filter applies at once, because
// the runtime deletes a group only after all its triggers have subscribed.
func (s *mqttSession) mayDiscard(topic string, now time.Time) bool {
	if slices.Contains(s.settings.discarded(), topic) {
		return true
	}
	matches := func(filter string) bool { return matchesTopic(filter, topic) }
	s.mutex.Lock()
	defer s.mutex.Unlock()
	hasSettled := len(s.firstRouted) > 0 // The app has subscribed, and has added no topic lately.
	for filter, since := range s.firstRouted {
		if matches(filter) {
			return false
		}
		hasSettled = hasSettled && now.Sub(since) >= subscribingTime
	}
	if slices.ContainsFunc(s.deleted, matches) {
		return true
	}
	return hasSettled && slices.ContainsFunc(s.settings.discarded(), matches)
}

func (s *mqttSession) subscribe(ctx context.Context, filter string) error {
	token := s.client.Subscribe(filter, s.settings.Qos, nil)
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

func (s *mqttSession) resubscribe(paho.Client) {
	connection, subscriptions := s.current()
	for _, filter := range s.settings.discarded() {
		s.client.Unsubscribe(filter) // If this fails, the messages are still discarded.
	}
	// A second request on the first connection would bring retained messages twice.
	if !s.hasReconnected.Load() {
		return
	}
	for filter, subscription := range subscriptions {
		if subscription.hasMoved {
			continue
		}
		go func() {
			for connection.Err() == nil && subscription.ctx.Err() == nil {
				err := s.subscribe(connection, filter)
				if err == nil {
					return
				}
				s.log.Errorf("cannot subscribe to %s again: %v", filter, err)
				time.Sleep(reconnectPauseMax)
			}
		}()
	}
}

// receive runs in a goroutine for each message. The broker limits their number, except at QoS 0.
func (s *mqttSession) receive(_ paho.Client, received paho.Message) {
	connection, _ := s.current()
	message := &pubsub.NewMessage{
		Topic:    received.Topic(),
		Data:     received.Payload(),
		Metadata: map[string]string{"retained": strconv.FormatBool(received.Retained())},
	}
	s.inFlightCount.Add(1)
	defer s.inFlightCount.Add(-1)
	defer s.unclaimed.Delete(message)
	served := map[string]bool{}
	for attempt := 1; connection.Err() == nil; attempt++ {
		err := s.deliver(connection, message, served)
		if err == nil || received.Qos() == 0 {
			received.Ack()
			return
		}
		if errors.Is(err, errNoSubscription) {
			s.unclaimed.Store(message, nil)
		}
		if attempt == attemptsUntilWarning {
			s.log.Warnf("a message on %s is still not acknowledged, which can hold up others: %v", message.Topic, err)
		}
		time.Sleep(redeliveryPause)
	}
}

// deliver passes message to the matching subscriptions that are not yet in served.
func (s *mqttSession) deliver(ctx context.Context, message *pubsub.NewMessage, served map[string]bool) error {
	for filter, subscription := range s.awaitSubscriptions() {
		if matchesTopic(filter, message.Topic) && !served[filter] {
			s.unclaimed.Delete(message)
			served[filter] = false // It stays owed if the subscription ends for a while.
			if err := subscription.handle(ctx, message); err != nil {
				return err
			}
			served[filter] = true
		}
	}
	isOwed := len(served) == 0 || slices.Contains(slices.Collect(maps.Values(served)), false)
	if !isOwed {
		return nil
	}
	if !s.mayDiscard(message.Topic, time.Now()) {
		return errNoSubscription
	}
	s.discardCount.Add(1)
	return nil
}

// describeUnclaimed describes the messages that wait for a subscription, unless there are fewer than atLeast.
func (s *mqttSession) describeUnclaimed(atLeast int) string {
	var topics []string
	for message := range s.unclaimed.Range {
		topics = append(topics, message.(*pubsub.NewMessage).Topic)
	}
	count := len(topics)
	if count < atLeast {
		return ""
	}
	slices.Sort(topics)
	topics = slices.Compact(topics)
	return fmt.Sprintf("%d events of %+.200q", count, topics[:min(len(topics), namedTopicsMax)])
}

func matchesTopic(filter, topic string) bool {
	wanted := strings.Split(strings.TrimPrefix(filter, "$queue/"), "/")
	if len(wanted) > 2 && wanted[0] == "$share" {
		wanted = wanted[2:]
	}
	// A wildcard does not match the broker's own topics, such as $SYS, which another subscription may have brought.
	if strings.HasPrefix(topic, "$") && (wanted[0] == "#" || wanted[0] == "+") {
		return false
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
