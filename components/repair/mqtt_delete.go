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
	if !m.shared.isKnown.Load() {
		// Our own connection has created the session, so it is deleted again.
		// This instance has had no subscription, so it was opened only for this call.
		m.shared.close()
		if err := m.connectClean(ctx, m.settings); err != nil {
			return err
		}
		return protocol.Refuse(codes.NotFound, "the broker had no session %s", m.settings.ConsumerID)
	}
	if err := m.shared.drain(ctx, filter); err != nil {
		return err
	}
	return m.shared.checkUnblocked(filter)
}

// checkUnblocked fails if messages of filter may still wait behind those of other topics.
func (s *mqttSession) checkUnblocked(filter string) error {
	// One is enough, because a broker may be set to send one message at a time, and this one would never be acknowledged.
	if others := s.describeUnclaimed(1); others != "" {
		return protocol.Refuse(codes.Aborted, "the group gets no new events of %s, but old ones may be stuck behind %s, which nothing reads. "+
			"If you want those events, add their trigger again and repeat the command. "+
			"If not, delete the group for their topics too, each spelt as its trigger had it", filter, others)
	}
	if s.inFlightCount.Load() >= inFlightLimit {
		return protocol.Refuse(codes.Aborted, "the group gets no new events of %s, but old ones may be stuck behind the events of its other triggers. "+
			"Repeat the command once those are handled", filter)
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

// deleteSession deletes a topic's own session.
func (m *mqtt) deleteSession(ctx context.Context, filter string) error {
	m.mutex.Lock()
	if open, ok := m.byTopic[filter]; ok {
		open.close()
		delete(m.byTopic, filter)
	}
	m.mutex.Unlock()
	return m.connectClean(ctx, m.settings.forTopic(filter))
}

// connectClean connects with a clean session, which is how MQTT 3 deletes one.
func (m *mqtt) connectClean(ctx context.Context, settings mqttSettings) error {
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
