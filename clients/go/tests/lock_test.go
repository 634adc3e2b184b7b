package tests

import (
	"context"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"outrigger.dev/outrigger.git/clients/go/outrigger"
	"outrigger.dev/outrigger.git/clients/go/outriggertest"
)

func doNothing(context.Context, *outrigger.Lock) error { return nil }

func TestHangingRenewalCancelsBeforeTheLeaseEnds(t *testing.T) {
	rt := start(t)
	client := clientOf(t, func(w http.ResponseWriter, r *http.Request) {
		if strings.HasSuffix(r.URL.Path, "/renew") {
			hang(w, r)
		} else {
			forward(rt, w, r)
		}
	})
	options := outrigger.LockOptions{TTL: 5 * time.Second, Wait: outrigger.NoWait}
	err := client.WithLock(ctx, "job", options, func(block context.Context, _ *outrigger.Lock) error {
		select {
		case <-block.Done():
		case <-time.After(options.TTL):
		}
		is(t, context.Cause(block), outrigger.ErrLockLost)
		is(t, rt.Client.WithLock(ctx, "job", options, doNothing), outrigger.ErrLockTimeout)
		return nil
	})
	is(t, err, outrigger.ErrLockLost)
}

func TestExpiredLockFencesATransaction(t *testing.T) {
	rt := start(t)
	err := rt.Client.WithLock(ctx, "a; 5% ü/..", outrigger.LockOptions{}, func(block context.Context, lock *outrigger.Lock) error {
		is(t, lock.State().Put(block, "k", 1), nil)
		rt.Advance(time.Hour)
		_, err := outrigger.Transact(block, lock.State(), func(_ context.Context, tx *outrigger.Tx) (any, error) {
			tx.Put("k", 2)
			return nil, nil
		})
		is(t, context.Cause(block), outrigger.ErrLockLost)
		return err
	})
	is(t, err, outrigger.ErrLockLost)
	equal(t, outriggertest.Stored[int](rt, "k"), 1)
}

func TestLockIsReleasedAfterCancellationAndPanic(t *testing.T) {
	client := start(t).Client
	defer func() {
		equal(t, recover(), "bug")
		is(t, client.WithLock(ctx, "job", outrigger.LockOptions{Wait: outrigger.NoWait}, doNothing), nil)
	}()
	cancellable, cancel := context.WithCancel(ctx)
	t.Error(client.WithLock(cancellable, "job", outrigger.LockOptions{}, func(context.Context, *outrigger.Lock) error {
		cancel()
		panic("bug")
	}))
}

func TestLockWaitsByDefaultAndReadsStrongly(t *testing.T) {
	client := clientOf(t, func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodGet {
			equal(t, r.URL.Query().Get("consistency"), "strong")
		} else if !strings.Contains(r.URL.Path, "/unlock/") {
			mentions(t, string(must(io.ReadAll(r.Body))), `"waitInSeconds":30`)
		}
		must(io.WriteString(w, `{"success":true,"status":0}`))
	})
	err := client.WithLock(ctx, "job", outrigger.LockOptions{}, func(block context.Context, lock *outrigger.Lock) error {
		_, err := outrigger.Get[any](block, lock.State(), "k")
		return err
	})
	is(t, err, nil)
}
