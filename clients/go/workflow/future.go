// Futures, and the concurrency within a workflow.

package workflow

// promise is a future without its value.
type promise struct {
	isSettled bool
	isRead    bool
	err       error
	callbacks []func()
	// onBegin is set if nothing happens before something waits for the promise.
	onBegin func()
	// onCancel is set for a promise that is settled only when what it has cancelled has ended.
	onCancel func()
}

func (p *promise) begin() {
	if begin := p.onBegin; begin != nil && !p.isSettled {
		p.onBegin = nil
		begin()
	}
}

func (p *promise) then(callback func()) {
	if p.isSettled {
		callback()
	} else {
		p.callbacks = append(p.callbacks, callback)
	}
}

func (p *promise) settle(err error) {
	if p.isSettled {
		return
	}
	p.isSettled, p.err = true, err
	for _, callback := range p.callbacks {
		callback()
	}
	p.callbacks = nil
}

func (p *promise) cancel() {
	if p.onCancel != nil && !p.isSettled {
		p.onCancel()
	} else {
		p.settle(ErrCancelled)
	}
}

// Future is the result of something that has been started: a step, a child, a timer, the wait for a
// signal, or a coroutine.
type Future[T any] struct {
	promise
	value T
}

// AnyFuture is a [Future] of any type.
type AnyFuture interface {
	untyped() *promise
}

func (f *Future[T]) untyped() *promise { return &f.promise }

func (f *Future[T]) resolve(value T, err error) {
	if !f.isSettled {
		f.value = value
		f.settle(err)
	}
}

// Get waits for the result.
func (f *Future[T]) Get(ctx *Context) (T, error) {
	err := ctx.instance.await(&f.promise)
	return f.value, err
}

// Go runs a function beside the calling one, in place of a go statement. Only one coroutine runs at a
// time, until it waits, so they share variables without a lock. They end with their workflow.
func Go[T any](ctx *Context, run func() (T, error)) *Future[T] {
	in, future := ctx.instance, &Future[T]{}
	in.watch(&future.promise, in.enterToStart())
	var c *coroutine
	c = in.spawn(func() {
		// After a panic, what waits for it must still be able to end when the instance is undone.
		defer in.waitFor(&future.promise, never)
		if future.isSettled {
			return
		}
		value, err := run()
		if err == nil && c.ignoresCancellation() {
			err = c.cancelled
		}
		future.resolve(value, err)
	})
	future.onCancel = func() {
		switch {
		case c.resume == nil || c.isDone:
			future.settle(ErrCancelled)
		case c.cleanups > 0:
		case c.awaited != nil && !c.awaited.isSettled:
			c.awaited.cancel()
		case c.awaited == nil || !isCancellation(c.awaited.err):
			c.mustCancel = true
		}
	}
	return future
}

// Race waits for the first future to end, and returns its position and its error. Its Get has the
// value. The others are cancelled: a timer is deleted, a wait takes no signal, a child is cancelled, a
// step is told at its next heartbeat, and a coroutine gets [ErrCancelled] from its wait.
func Race(ctx *Context, futures ...AnyFuture) (int, error) {
	in, winner := ctx.instance, -1
	if in.enterToChange(); len(futures) == 0 {
		in.stop(faultf(typeMisuse, "%s has a race without a future", callerPlace()))
	}
	race := &promise{onCancel: func() { cancelAll(futures) }}
	race.onBegin = func() {
		for position, future := range futures {
			contender := future.untyped()
			contender.begin()
			contender.then(func() {
				if contender.isRead = true; winner < 0 {
					winner = position
					// At once, so that no other wait takes a signal that nobody would get.
					cancelAll(futures)
					settleGroup(race, futures, contender.err)
				}
			})
		}
	}
	err := in.await(race)
	return winner, err
}

// Join waits for all futures, and returns their values in their order. It returns the first error at
// once, and the other futures then go on.
func Join[T any](ctx *Context, futures ...*Future[T]) ([]T, error) {
	members := make([]AnyFuture, len(futures))
	for position, future := range futures {
		members[position] = future
	}
	if err := JoinAny(ctx, members...); err != nil {
		return nil, err
	}
	values := make([]T, len(futures))
	for position, future := range futures {
		values[position] = future.value
	}
	return values, nil
}

// JoinAny is [Join] for futures of different types. Their Get has the values.
func JoinAny(ctx *Context, futures ...AnyFuture) error {
	group := &promise{onCancel: func() { cancelAll(futures) }}
	group.onBegin = func() {
		hasFailed := false
		for _, future := range futures {
			member := future.untyped()
			member.begin()
			member.then(func() {
				if member.err != nil && !hasFailed {
					hasFailed, member.isRead = true, true
					settleGroup(group, futures, member.err)
				}
			})
		}
		afterAll(futures, func() {
			if !hasFailed {
				group.settle(nil)
			}
		})
	}
	return ctx.instance.await(group)
}

func cancelAll(futures []AnyFuture) {
	for _, future := range futures {
		future.untyped().cancel()
	}
}

// settleGroup passes a cancellation on only when all members have ended, so that they can clean up.
func settleGroup(group *promise, members []AnyFuture, err error) {
	if isCancellation(err) {
		afterAll(members, func() { group.settle(err) })
	} else {
		group.settle(err)
	}
}

func afterAll(futures []AnyFuture, callback func()) {
	left := len(futures) + 1
	countDown := func() {
		if left--; left == 0 {
			callback()
		}
	}
	for _, future := range futures {
		future.untyped().then(countDown)
	}
	countDown()
}
