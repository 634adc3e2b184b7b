package repair

import (
	"testing"
	"time"
)

func TestTopicFilters(t *testing.T) {
	for filter, want := range map[string]bool{
		"a/b": true, "a/+": true, "#": true, "a/b/#": true, "$share/group/+/b": true,
		"a": false, "+": false, "a/b/+": false, "a/bc": false, "$share/a/b": false,
	} {
		if matchesTopic(filter, "a/b") != want {
			t.Errorf("%s: want %v", filter, want)
		}
	}
}

func TestAWildcardLeavesOutTheTopicsOfTheBroker(t *testing.T) {
	for filter, want := range map[string]bool{"$SYS/#": true, "#": false, "+/uptime": false} {
		if matchesTopic(filter, "$SYS/uptime") != want {
			t.Errorf("%s: want %v", filter, want)
		}
	}
}

func TestMessagesWaitOnlyForSubscriptionsThatOpenTogether(t *testing.T) {
	session := mqttSession{subscriptions: map[string]mqttSubscription{}, firstRouted: map[string]time.Time{}}
	start := time.Now()
	for _, step := range []struct {
		filter      string
		after, want time.Duration
	}{{"a/+", 0, openingGap}, {"a/b", openingGap / 2, openingGap}, {"later", 2 * openingGap, 0}} {
		now := start.Add(step.after)
		session.expectSubscriptions(now)
		session.route(step.filter, mqttSubscription{ctx: t.Context()})
		if got := session.openingLeft(now); got != step.want {
			t.Errorf("%s: got %v", step.filter, got)
		}
	}
}

// Brokers store sessions under these ids, so a change would leave their messages behind.
func TestTheClientIDOfATopicIsStable(t *testing.T) {
	if got := (mqttSettings{ConsumerID: "shop"}).forTopic("abc").ConsumerID; got != "shop-ba7816bf8f01" {
		t.Errorf("got %s", got)
	}
}

func TestADiscardedPatternSparesTheTopicsThatTheAppReads(t *testing.T) {
	session := mqttSession{settings: mqttSettings{DiscardTopics: "a/#, named"}}
	start := time.Now()
	if !session.mayDiscard("named", start) {
		t.Error("kept a topic that is named exactly")
	}
	if session.mayDiscard("a/read", start) {
		t.Error("discarded before the first subscription")
	}
	session.firstRouted = map[string]time.Time{"a/read": start}
	if session.mayDiscard("a/old", start) {
		t.Error("discarded while the app subscribes")
	}
	for topic, want := range map[string]bool{"a/read": false, "a/old": true, "b": false} {
		if session.mayDiscard(topic, start.Add(subscribingTime)) != want {
			t.Errorf("%s: want %v", topic, want)
		}
	}
}

func TestADeletedTopicIsDiscardedUntilItIsReadAgain(t *testing.T) {
	session := mqttSession{subscriptions: map[string]mqttSubscription{}, firstRouted: map[string]time.Time{}}
	session.route("a/#", mqttSubscription{})
	session.route("a/read", mqttSubscription{})
	session.markDeleted("a/#")
	for topic, want := range map[string]bool{"a/read": false, "a/old": true, "b": false} {
		if session.mayDiscard(topic, time.Now()) != want {
			t.Errorf("%s: want %v", topic, want)
		}
	}
	session.route("a/#", mqttSubscription{})
	if session.mayDiscard("a/old", time.Now()) {
		t.Error("discarded after a new subscription")
	}
}

func TestWildcardsAreWholeLevels(t *testing.T) {
	for filter, want := range map[string]bool{"a": true, "+/b/#": true, "": false, "a+": false, "#/b": false} {
		if isFilter(filter) != want {
			t.Errorf("%q: want %v", filter, want)
		}
	}
}

func TestOnlyALargeMessageThatKeepsEndingConnectionsIsTooLarge(t *testing.T) {
	var suspects sizeSuspects
	small := make([]byte, largeBytesMin-1)
	large := make([]byte, 2*largeBytesMin)
	for losses := 1; losses <= lossesUntilRefusal; losses++ {
		if suspects.lost(small) || suspects.lost(large) != (losses == lossesUntilRefusal) {
			t.Errorf("wrong after %d losses", losses)
		}
		suspects.confirmed(small)
	}
	suspects.confirmed(large)
	if suspects.lost(large) {
		t.Error("the broker has taken this size")
	}
}
