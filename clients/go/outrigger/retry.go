package outrigger

import (
	"context"
	"math/rand/v2"
	"time"
)

const (
	maxAttempts = 50
	firstPause  = 4 * time.Millisecond
	maxPause    = 250 * time.Millisecond
)

// backoff makes pauses that grow. They are random, so that rivals do not meet again.
type backoff struct {
	pauses  int
	ceiling time.Duration
}

func (b *backoff) pause(ctx context.Context) error {
	b.pauses++
	b.ceiling = min(max(2*b.ceiling, firstPause), maxPause)
	return sleep(ctx, rand.N(b.ceiling))
}

// afterFailure pauses and returns nil if a failed write is worth another attempt. Only a conflict is,
// because any other failure may have had an effect.
func (b *backoff) afterFailure(ctx context.Context, err error) error {
	if details(err).kind != ErrConflict || b.pauses+1 >= maxAttempts {
		return err
	}
	return b.pause(ctx)
}

func sleep(ctx context.Context, duration time.Duration) error {
	select {
	case <-ctx.Done():
		return errorf("stopped waiting: %w", context.Cause(ctx))
	case <-time.After(duration):
		return nil
	}
}
