package outrigger

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"time"

	"outrigger.dev/outrigger.git/clients/go/internal/wire"
)

const (
	defaultLockTTL  = 30 * time.Second
	defaultLockWait = 30 * time.Second
	releaseTimeout  = 5 * time.Second
	statusReleased  = 0

	// Shares of a lease. The part that is not trusted allows for clock drift, and gives the holder time to stop.
	renewalShare = 0.3
	retryShare   = 0.05
	trustedShare = 0.8
)

// NoWait, as the Wait of [LockOptions], gives up at once if the lock is held.
const NoWait time.Duration = -1

// LockOptions says how a lock is taken.
type LockOptions struct {
	// TTL is the lease, which is how long a dead holder blocks others. The default is 30 seconds.
	TTL time.Duration
	// Wait is how long to queue for a lock that is held. The default is 30 seconds; see also [NoWait].
	Wait time.Duration
	// Store names another lock store than the client's default.
	Store string
}

// Lock is a lock that [Client.WithLock] holds.
type Lock struct {
	client             *Client
	store, name, owner string
	ttl                time.Duration
	token              *uint64
	// lose reports the loss of the lock. Only the first cause counts.
	lose context.CancelCauseFunc
}

// WithLock runs a function under a lock, which it renews meanwhile and releases afterwards, also after
// a panic. It fails with [ErrLockTimeout] if the lock does not become free in time.
//
// If renewals fail, the function's context is cancelled before the lease ends, and WithLock returns
// [ErrLockLost]. Writes before the loss stay. A paused process notices a loss too late, so write
// through [Lock.State].
func (c *Client) WithLock(ctx context.Context, name string, options LockOptions, run func(context.Context, *Lock) error) (err error) {
	if err := checkName("the name of a lock", name); err != nil {
		return err
	}
	// Renewals outlast ctx, because the function may need time to stop.
	held, endHold := context.WithCancelCause(context.WithoutCancel(ctx))
	block, cancelBlock := context.WithCancelCause(ctx)
	lock := &Lock{
		client: c,
		store:  cmp.Or(options.Store, c.config.LockStore),
		name:   name,
		owner:  fmt.Sprintf("%016x%016x", rand.Uint64(), rand.Uint64()),
		ttl:    cmp.Or(options.TTL, defaultLockTTL),
		lose:   func(cause error) { endHold(cause); cancelBlock(cause) },
	}
	defer lock.lose(nil)

	since, err := lock.acquire(ctx, max(cmp.Or(options.Wait, defaultLockWait), 0))
	if err != nil {
		if !errors.Is(err, ErrLockTimeout) {
			_ = lock.release(ctx) // It may have been granted, with the response lost.
		}
		return err
	}
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		lock.keep(held, since)
	}()
	defer func() {
		loss := context.Cause(held)
		lock.lose(nil)
		<-stopped
		if loss = cmp.Or(loss, lock.release(ctx)); loss != nil && !errors.Is(err, ErrLockLost) {
			err = errors.Join(loss, err)
		}
	}()
	return run(block, lock)
}

// State returns the default state store, fenced: once the lock is lost, the store refuses writes and
// transactions with [ErrLockLost]. The lock and the state must both be in the embedded store.
func (l *Lock) State() *State {
	state := l.client.State()
	state.lock = l
	return state
}

// Token returns the fencing token, which is greater than that of any earlier holder.
// It is 0 if the lock store has no tokens.
func (l *Lock) Token() uint64 {
	if l.token == nil {
		return 0
	}
	return *l.token
}

// Fence returns the value of the header If-Fence or the metadata ifFence, for writes through a Dapr SDK.
func (l *Lock) Fence() string {
	return fmt.Sprintf("%s/%s; token=%d", l.store, wire.Escape(l.name), l.Token())
}

// acquire takes the lock, and returns a time that is not after the start of its lease.
func (l *Lock) acquire(ctx context.Context, wait time.Duration) (time.Time, error) {
	since := time.Now()
	body := wire.TryLockAlpha1Body{
		ResourceID: l.name, LockOwner: l.owner, ExpiryInSeconds: l.ttl.Seconds(), WaitInSeconds: wait.Seconds(),
	}
	grant, err := bodyOf[wire.LockResponse](l.client.send(ctx, request{route: wire.TryLockAlpha1(l.store), body: body, wait: wait}))
	if err != nil {
		return since, err
	}
	if !grant.Success {
		return since, &Error{kind: ErrLockTimeout, Message: fmt.Sprintf("%q was not free within %v", l.name, wait)}
	}
	l.token = grant.FencingToken
	if time.Since(since) < l.share(renewalShare) {
		return since, nil
	}
	// The lease began at an unknown moment of the wait. A renewal gives it a known start.
	return l.renew(ctx)
}

// keep renews the lock until ctx ends or the lock is lost.
func (l *Lock) keep(ctx context.Context, since time.Time) {
	until := func(share float64) time.Duration { return l.share(share) - time.Since(since) }
	// A timer of its own reports the loss even while a renewal hangs.
	expiry := time.AfterFunc(until(trustedShare), func() { l.lose(l.lost("could not be renewed in time")) })
	defer expiry.Stop()
	for sleep(ctx, max(until(renewalShare), l.share(retryShare))) == nil {
		if renewed, err := l.renew(ctx); err == nil {
			since = renewed
			expiry.Reset(until(trustedShare))
		} else if errors.Is(err, ErrLockLost) {
			l.lose(err)
		}
	}
}

// renew extends the lease, and returns a time that is not after its new start.
func (l *Lock) renew(ctx context.Context) (time.Time, error) {
	since := time.Now()
	ctx, cancel := context.WithTimeout(ctx, l.share(renewalShare))
	defer cancel()
	body := wire.RenewLockBody{ResourceID: l.name, LockOwner: l.owner, ExpiryInSeconds: l.ttl.Seconds(), FencingToken: l.token}
	grant, err := bodyOf[wire.LockResponse](l.client.send(ctx, request{route: wire.RenewLock(l.store), body: body}))
	if err == nil && !grant.Success {
		err = l.lost("has expired or was taken away")
	}
	return since, err
}

// release returns an error only if the lock turns out to have been lost. A failed release is no
// failure of the work that was done, and the lease ends by itself.
func (l *Lock) release(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), releaseTimeout)
	defer cancel()
	body := wire.UnlockAlpha1Body{ResourceID: l.name, LockOwner: l.owner, FencingToken: l.token}
	result, err := bodyOf[wire.UnlockResponse](l.client.send(ctx, request{route: wire.UnlockAlpha1(l.store), body: body}))
	if err != nil {
		slog.WarnContext(ctx, "outrigger: a lock may stay held until its lease ends", "lock", l.name, "error", err)
	} else if result.Status != statusReleased {
		return l.lost("was no longer held at its release")
	}
	return nil
}

func (l *Lock) share(share float64) time.Duration {
	return time.Duration(share * float64(l.ttl))
}

func (l *Lock) lost(why string) error {
	return &Error{kind: ErrLockLost, Message: fmt.Sprintf("%q %s", l.name, why)}
}
