// Deleting what an MQTT broker keeps for a topic that is no longer read. MQTT 3 has no tools for that.

package repair

import (
	"context"
	"strings"
	"time"

	"google.golang.org/grpc/codes"

	"outrigger.dev/outrigger.git/components/protocol"
)

// The broker does not say when a session is empty. Within this time, each waiting message is looked at again.
const drainedAfter = 2 * redeliveryPause

// DeleteGroup ends the subscription to filter at the broker, and discards its messages. The code Aborted means that some may be
// left. They are discarded later if the component stays open.
func (m *mqtt) DeleteGroup(ctx context.Context, filter string) error {
	if group, ok := strings.CutSuffix(m.settings.ConsumerID, topicSuffix(filter)); ok {
		return protocol.Refuse(codes.InvalidArgument, "that is the client id of one topic, whose group is %s", group)
	}
	if !isFilter(filter) {
		return protocol.Refuse(codes.InvalidArgument, "%q is no topic or pattern of MQTT", filter)
	}
	// The shared session has a route for every subscription, also if the topic has a session of its own.
	if _, subscriptions := m.shared.current(); subscriptions[filter].handle != nil {
		return protocol.Refuse(codes.FailedPrecondition, "the subscription to %s has not ended yet", filter)
	}
	if err := m.shared.checkConnection(); err != nil {
		return err
	}
	if m.hasSessionPerTopic {
		if err := m.deleteSession(ctx, filter); err != nil {
			return err
		}
	}
	if err := m.shared.drain(ctx, filter); err != nil {
		return err
	}
	if others := m.shared.blockingTopics(); others != "" {
		return protocol.Refuse(codes.Aborted, "the group gets no new events, but old ones may wait behind %s: delete the group for those topics too, or for the patterns that it had subscribed to", others)
	}
	if m.shared.inFlightCount.Load() >= inFlightLimit {
		return protocol.Refuse(codes.Aborted, "the group gets no new events, but old ones may wait behind events that the app has not handled yet: run the command again once it has")
	}
	return nil
}

func (m *mqtt) deleteDiscardedSessions() {
	for _, filter := range m.settings.discarded() {
		if err := m.deleteSession(context.Background(), filter); err != nil {
			m.log.Warnf("the broker keeps the session of the discarded topic %s: %v", filter, err)
		}
	}
}

// deleteSession deletes a topic's own session by connecting with a clean one.
func (m *mqtt) deleteSession(ctx context.Context, filter string) error {
	m.mutex.Lock()
	if open, ok := m.byTopic[filter]; ok {
		open.close()
		delete(m.byTopic, filter)
	}
	m.mutex.Unlock()
	settings := m.settings.forTopic(filter)
	settings.CleanSession = true
	session, err := connectSession(ctx, m.options, settings, m.log)
	if err != nil {
		return err
	}
	session.close()
	return nil
}

// drain unsubscribes from filter, and returns once the broker sends no more of its messages.
func (s *mqttSession) drain(ctx context.Context, filter string) error {
	if err := await(ctx, s.client.Unsubscribe(filter)); err != nil {
		return err
	}
	s.markDeleted(filter)
	for ctx.Err() == nil {
		before := s.discardCount.Load()
		time.Sleep(drainedAfter)
		if s.discardCount.Load() == before {
			return s.checkConnection()
		}
	}
	return ctx.Err()
}

// isFilter reports whether each wildcard is a whole level, and # the last. The broker would otherwise hang up.
func isFilter(filter string) bool {
	levels := strings.Split(filter, "/")
	for i, level := range levels {
		isWildcard := level == "+" || level == "#" && i == len(levels)-1
		if !isWildcard && strings.ContainsAny(level, "#+\x00") {
			return false
		}
	}
	return filter != ""
}
