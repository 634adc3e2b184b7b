// MQTT. This replaces the broker component, with its settings.
//
// A broker sends no more messages of a session while a few are unacknowledged, so the topics of one session can hold each
// other up. With sessionPerTopic they cannot. That is not the default, because many brokers tie the client id to the login.

package repair

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
	"unicode"

	"github.com/dapr/components-contrib/pubsub"
	"github.com/dapr/kit/logger"
	"github.com/dapr/kit/metadata"
	kitstrings "github.com/dapr/kit/strings"
	paho "github.com/eclipse/paho.mqtt.golang"
	"google.golang.org/grpc/codes"

	"outrigger.dev/outrigger.git/components/protocol"
)

const (
	qosMax        = 2
	topicBytesMax = 1<<16 - 1
	// MQTT 3 does not tell a client how many unacknowledged messages stop its session. This is a low limit among brokers.
	inFlightLimit = 10
	// How much of a topic's hash is in the client id of its session.
	topicHashBytes = 6
	// How many topics the cause of a stall names.
	namedTopicsMax = 5
)

type mqttSettings struct {
	URL          string
	ConsumerID   string
	Qos          byte
	Retain       bool
	CleanSession bool
	// The broker's limit for a payload; zero if it is not known. Mosquitto's message_size_limit confirms a larger one, and drops it.
	MaxMessageBytes int
	// Topic filters, separated by commas, that an earlier version of the app has subscribed to.
	DiscardTopics string
	// Text, so that a misspelt value is refused and a missing one is noticed.
	SessionPerTopic string
}

func (s mqttSettings) discarded() []string {
	filters := strings.Split(s.DiscardTopics, ",")
	for i, filter := range filters {
		filters[i] = strings.TrimSpace(filter)
	}
	return slices.DeleteFunc(filters, func(filter string) bool { return filter == "" })
}

// forTopic returns the settings of a topic's own session.
func (s mqttSettings) forTopic(filter string) mqttSettings {
	s.ConsumerID += topicSuffix(filter)
	s.DiscardTopics = ""
	return s
}

// topicSuffix stands for a topic in a client id, for which the topic may be too long, or have forbidden characters.
func topicSuffix(filter string) string {
	hash := sha256.Sum256([]byte(filter))
	return fmt.Sprintf("-%x", hash[:topicHashBytes])
}

type mqtt struct {
	pubsub.PubSub
	log                logger.Logger
	settings           mqttSettings
	hasSessionPerTopic bool
	options            paho.ClientOptions
	// The session that Dapr would use. All publishes go through it.
	shared         *mqttSession
	sharingWarning sync.Once

	mutex   sync.Mutex
	byTopic map[string]*mqttSession // Nil once the component is closed.
}

func newMQTT(broker pubsub.PubSub, log logger.Logger) pubsub.PubSub {
	return &mqtt{PubSub: broker, log: log}
}

// Init replaces the component's. If that fails, its client goes on trying, and later takes the session from its successor.
func (m *mqtt) Init(ctx context.Context, settings pubsub.Metadata) error {
	if err := m.configure(settings.Properties); err != nil {
		return err
	}
	shared, err := connectSession(ctx, m.options, m.settings, m.log)
	if err != nil {
		return err
	}
	m.shared = shared
	m.byTopic = map[string]*mqttSession{}
	if m.hasSessionPerTopic {
		go m.deleteDiscardedSessions()
	}
	return nil
}

func (m *mqtt) configure(properties map[string]string) error {
	m.settings.Qos = 1
	if err := metadata.DecodeMetadata(properties, &m.settings); err != nil {
		return err
	}
	address, err := url.Parse(m.settings.URL)
	if err != nil || address.Host == "" || m.settings.ConsumerID == "" || m.settings.Qos > qosMax {
		return errors.New("MQTT needs a url such as tcp://HOST:1883, a consumerID, and a qos of 0, 1 or 2")
	}
	m.hasSessionPerTopic, err = strconv.ParseBool(cmp.Or(strings.TrimSpace(m.settings.SessionPerTopic), "false"))
	if err != nil {
		return errors.New("sessionPerTopic must be true or false")
	}
	certificates, err := pubsub.TLS(properties)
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
	m.options = *options
	return nil
}

func (m *mqtt) Close() error {
	if m.shared != nil {
		m.shared.close()
	}
	m.mutex.Lock()
	defer m.mutex.Unlock()
	for _, session := range m.byTopic {
		session.close()
	}
	m.byTopic = nil
	return nil
}

func (m *mqtt) topicSessions() map[string]*mqttSession {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	return maps.Clone(m.byTopic)
}

func (m *mqtt) Ping(context.Context) error {
	err := m.shared.checkConnection()
	for _, session := range m.topicSessions() {
		err = cmp.Or(err, session.checkConnection())
	}
	return err
}

// Stall reports the messages without a subscription, if they may have stopped the shared session. They are not dropped
// unasked, because a streaming subscription or a rollback may still want them.
func (m *mqtt) Stall() string {
	blocking := m.shared.describeUnclaimed(inFlightLimit)
	if blocking == "" {
		return ""
	}
	return fmt.Sprintf("%s have no subscription in the group %+q, and the broker holds back the session's other events once too many are unacknowledged. %s",
		blocking, m.settings.ConsumerID, unreadAdvice)
}

func (m *mqtt) Publish(ctx context.Context, request *pubsub.PublishRequest) error {
	retain, err := strconv.ParseBool(cmp.Or(request.Metadata["retain"], strconv.FormatBool(m.settings.Retain)))
	if err != nil {
		return protocol.Refuse(codes.InvalidArgument, "retain must be true or false")
	}
	// The broker would hang up, and the client would send the message again on every connection.
	isForbidden := func(r rune) bool { return r == '#' || r == '+' || unicode.IsControl(r) }
	if request.Topic == "" || len(request.Topic) > topicBytesMax || strings.ContainsFunc(request.Topic, isForbidden) {
		return protocol.Refuse(codes.InvalidArgument, "MQTT cannot publish to %.200q", request.Topic)
	}
	if limit := m.settings.MaxMessageBytes; limit > 0 && len(request.Data) > limit {
		return protocol.Refuse(codes.InvalidArgument, "the message has %d bytes, and maxMessageBytes is %d", len(request.Data), limit)
	}
	return m.shared.publish(ctx, request.Topic, retain, request.Data)
}

func (m *mqtt) Subscribe(ctx context.Context, request pubsub.SubscribeRequest, handle pubsub.Handler) error {
	filter := request.Topic
	if slices.Contains(m.settings.discarded(), filter) {
		return protocol.Refuse(codes.InvalidArgument, "%s is in discardTopics", filter)
	}
	// A namespace in front of a leading wildcard makes such a filter.
	if !isFilter(filter) {
		return protocol.Refuse(codes.InvalidArgument, "%q is no topic or pattern of MQTT: + and # must be whole levels", filter)
	}
	m.shared.expectSubscriptions(time.Now())
	session, err := m.sessionOf(ctx, filter)
	if err != nil {
		return err
	}
	session.route(filter, mqttSubscription{ctx: ctx, handle: handle})
	if m.settings.CleanSession || kitstrings.IsTruthy(request.Metadata["unsubscribeOnClose"]) {
		context.AfterFunc(ctx, func() { session.client.Unsubscribe(filter) })
	}
	if err := session.subscribe(ctx, filter); err != nil {
		return err
	}
	if session == m.shared {
		m.warnOfSharing()
		return nil
	}
	// The shared session may have read the topic until now. It stops second, so that no message falls between the two.
	m.shared.route(filter, mqttSubscription{ctx: ctx, handle: handle, hasMoved: true})
	return await(ctx, m.shared.client.Unsubscribe(filter))
}

// sessionOf returns the session that reads filter. Calls do not overlap, because those of Subscribe do not.
func (m *mqtt) sessionOf(ctx context.Context, filter string) (*mqttSession, error) {
	if !m.hasSessionPerTopic {
		return m.shared, nil
	}
	if session, ok := m.topicSessions()[filter]; ok {
		return session, nil
	}
	session, err := connectSession(ctx, m.options, m.settings.forTopic(filter), m.log)
	if err != nil {
		return nil, err
	}
	m.mutex.Lock()
	defer m.mutex.Unlock()
	if m.byTopic == nil {
		session.close()
		return nil, protocol.Refuse(codes.Unavailable, "the component is closed")
	}
	m.byTopic[filter] = session
	return session, nil
}

func (m *mqtt) warnOfSharing() {
	_, subscriptions := m.shared.current()
	if len(subscriptions) > 1 && m.settings.Qos > 0 && m.settings.SessionPerTopic == "" {
		m.sharingWarning.Do(func() {
			m.log.Warn("the topics share one MQTT session, so the failing or unread events of one can stop all others: set sessionPerTopic to true, or to false if the broker admits only one client id")
		})
	}
}
