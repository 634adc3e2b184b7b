// Runs the coroutines of one instance, one at a time and always in the same order.
//
// A coroutine is a goroutine that runs only while it has been handed the control. So the state of an
// instance needs no lock, apart from the little that other goroutines look at.

package workflow

import (
	"log/slog"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"

	"outrigger.dev/outrigger.git/clients/go/internal/bridge"
)

var (
	// inControl has the schedulers that are at work, by the goroutine that has their control.
	inControl sync.Map
	// atWork counts them, so that a request reads its stack only while there is one.
	atWork atomic.Int64
)

func init() {
	bridge.BeforeRequest = func() {
		if atWork.Load() == 0 {
			return
		}
		if found, ok := inControl.Load(goroutineID()); ok {
			s := found.(*scheduler)
			s.enter()
			s.stop(faultf(typeNotDeterministic, "%s uses a client, which does I/O: move that into a step", callerPlace()))
		}
	}
}

type coroutine struct {
	body      func()
	resume    chan struct{}
	goroutine uint64
	isDone    bool

	awaited *promise
	place   string
	// mustCancel is set if it has lost a race between two waits.
	mustCancel bool
	// cancelled is the last ErrCancelled that it was given.
	cancelled *cancellation
	cleanups  int
}

func (c *coroutine) ignoresCancellation() bool {
	return c.cancelled != nil && !c.cancelled.isTested.Load() && c.cleanups == 0
}

// reported is the panic that ends a coroutine whose error is known already.
type reported struct{}

type scheduler struct {
	id         string
	coroutines []*coroutine
	ready      []*coroutine
	// current is nil while a condition or a query runs, which must not change anything.
	current *coroutine
	yielded chan struct{}
	// err is what pauses the instance, if anything does.
	err error

	controller atomic.Uint64
	// isAnswering is set while a query runs.
	isAnswering atomic.Bool
	// isClosed makes every use of the context end its goroutine.
	isClosed atomic.Bool
	// strays has the first use of the context by a goroutine without the control.
	strays chan *fault
}

// control gives the calling goroutine the control while it works.
func (s *scheduler) control(work func()) {
	atWork.Add(1)
	defer atWork.Add(-1)
	s.handTo(goroutineID())
	defer s.handTo(0)
	work()
}

func (s *scheduler) handTo(goroutine uint64) {
	inControl.Delete(s.controller.Swap(goroutine))
	if goroutine != 0 {
		inControl.Store(goroutine, s)
	}
}

// enter begins every use of the context.
func (s *scheduler) enter() {
	if goroutineID() != s.controller.Load() {
		stray := faultf(typeNotDeterministic, "%s uses the context of a workflow in a goroutine of its own: use workflow.Go", callerPlace())
		// The turn may be over, and the log is then the only report.
		slog.Error("outrigger: a goroutine is ended", "workflow_id", s.id, "error", stray)
		select {
		case s.strays <- stray:
		default:
		}
		// A panic would end the process.
		runtime.Goexit()
	}
	if s.isClosed.Load() {
		runtime.Goexit()
	}
}

// enterToChange begins a use of the context that waits or changes something.
func (s *scheduler) enterToChange() *coroutine {
	s.enter()
	if s.current == nil {
		s.stop(faultf(typeMisuse, "%s is in a query or a condition, which must not change anything, or wait", callerPlace()))
	}
	return s.current
}

// enterToStart begins a use of the context that starts something, and returns its place.
func (s *scheduler) enterToStart() string {
	c, place := s.enterToChange(), callerPlace()
	if c.ignoresCancellation() {
		s.stop(faultf(typeMisuse, "%s goes on although %v: return that error, test it with errors.Is, or use ctx.Cleanup", place, c.cancelled))
	}
	return place
}

func (s *scheduler) fail(err error) {
	if s.err == nil {
		s.err = err
	}
}

// stop ends the calling code. The instance pauses even if that recovers, unless it is a query.
func (s *scheduler) stop(f *fault) {
	if s.current == nil {
		panic(f)
	}
	s.fail(f)
	panic(reported{})
}

func (s *scheduler) spawn(body func()) *coroutine {
	c := &coroutine{body: body}
	s.coroutines = append(s.coroutines, c)
	s.ready = append(s.ready, c)
	return c
}

func (s *scheduler) runUntilIdle() {
	for len(s.ready) > 0 {
		c := s.ready[0]
		s.ready = s.ready[1:]
		s.switchTo(c)
		if c.isDone {
			s.coroutines = slices.DeleteFunc(s.coroutines, func(other *coroutine) bool { return other == c })
		}
		if s.isClosed.Load() {
			// The worker has given this turn up.
			runtime.Goexit()
		}
	}
}

func (s *scheduler) switchTo(c *coroutine) {
	own := s.controller.Load()
	s.current = c
	if c.resume == nil {
		c.resume = make(chan struct{})
		go s.run(c)
	} else {
		s.handTo(c.goroutine)
		c.resume <- struct{}{}
	}
	<-s.yielded
	s.current = nil
	s.handTo(own)
}

func (s *scheduler) run(c *coroutine) {
	c.goroutine = goroutineID()
	s.handTo(c.goroutine)
	hasReturned := false
	defer func() {
		recovered := recover()
		if _, isReported := recovered.(reported); !hasReturned && !isReported && !s.isClosed.Load() {
			s.fail(faultOf(recovered))
		}
		c.isDone = true
		s.yielded <- struct{}{}
	}()
	c.body()
	hasReturned = true
}

// await returns the error of a promise once that is settled.
func (s *scheduler) await(p *promise) error {
	c := s.enterToChange()
	c.place = callerPlace()
	if c.mustCancel && !p.isSettled {
		c.mustCancel = false
		p.cancel()
	}
	p.begin()
	if !p.isSettled {
		c.awaited = p
		p.then(func() { s.ready = append(s.ready, c) })
		s.yielded <- struct{}{}
		<-c.resume
		c.awaited = nil
		if s.isClosed.Load() {
			runtime.Goexit()
		}
	}
	p.isRead = true
	if isCancellation(p.err) {
		c.cancelled = &cancellation{place: c.place, scheduler: s}
		return c.cancelled
	}
	return p.err
}

// close ends the coroutines that still wait. Their deferred code ends at its first use of the context.
func (s *scheduler) close() {
	s.isClosed.Store(true)
	for _, c := range s.coroutines {
		if c.resume != nil && !c.isDone {
			s.switchTo(c)
		}
	}
	s.coroutines, s.ready = nil, nil
}
