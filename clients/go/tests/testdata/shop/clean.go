// Workflow code without a mistake, and code that is not workflow code.

package shop

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"regexp"
	"sync"
	"time"

	"example.com/shop/billing"
	"github.com/google/uuid"
	"outrigger.dev/outrigger.git/clients/go/workflow"
)

var (
	auditStep = workflow.NewStep("audit", audit)

	compile sync.Once
	pattern *regexp.Regexp
)

func audit(_ context.Context, ledger *billing.Ledger) (bool, error) {
	orders++
	ledger.Audit()
	twice(func() { time.Sleep(time.Second) })
	return hasExpired(realClock{}), nil
}

func twice(run func()) {
	run()
	run()
}

type nower interface{ Now() time.Time }

type realClock struct{}

func (realClock) Now() time.Time { return time.Now() }

func hasExpired(clock nower) bool { return clock.Now().Year() > 2030 }

func declareStep() *workflow.Step[string, []byte] {
	return workflow.NewStep("read", func(_ context.Context, name string) ([]byte, error) { return os.ReadFile(name) })
}

var _ = workflow.New("clean", func(ctx *workflow.Context, ledger *billing.Ledger) (_ bool, err error) {
	if _, err := auditStep.Run(ctx, ledger); err != nil {
		return false, err
	}
	declareStep().Compensate(ctx, "receipt")
	count := 0
	twice(func() { count++ })
	own := billing.Cache{}
	own.Remember("ada")
	compile.Do(func() { pattern = regexp.MustCompile("a+") })

	ctx.SetStatus([]any{
		ctx.Now().Add(time.Hour), time.Unix(0, 0), ctx.Random().IntN(6), rand.New(rand.NewPCG(1, 2)).Int(), uuid.Validate(""),
		orders, counter.Load(), cache.Get("ada"), cache.Emptied(), pattern.MatchString(""),
		http.StatusText(http.StatusOK), net.ParseIP("::1"), errors.Is(err, os.ErrNotExist),
	})
	return hasExpired(ctx), nil
})

func printing(ctx *workflow.Context) {
	fmt.Println("at", time.Now())
	fmt.Fprintln(os.Stderr, "in", os.Getenv("REGION"))
	os.Stdout.WriteString("sold")
	log.Printf("after %v", time.Since(ctx.Now()))
	slog.InfoContext(context.Background(), "sold")
	ctx.Log().Info("sold", "at", time.Now())
}

func errorsAreRead(ctx *workflow.Context) (err error) {
	first := echo.Start(ctx, 1)
	if _, err := workflow.Race(ctx, first, ctx.After(time.Hour)); err != nil {
		return err
	}
	value, _ := first.Get(ctx)
	_, err = echo.Run(ctx, value)
	err = cmp.Or(err, ctx.Sleep(time.Hour))
	if err != nil {
		return err
	}
	_, err = echo.Run(ctx, 2)
	if value == nil {
		return
	}
	_, err = echo.Run(ctx, 3)
	return err
}

func intended(ctx *workflow.Context, cart map[string]int) {
	orders++ //outrigger:unchecked only a metric
	// outrigger:unchecked The mail is optional,
	// and nothing depends on it.
	echo.Run(ctx, "mail")
	measure() //outrigger:unchecked only a metric
	orders++  // want: the write to orders

	//outrigger:unchecked the cart has one item
	for item := range cart {
		ctx.SetStatus(item)
		time.Now() // want: time.Now
	}
}

func measure() { counter.Store(time.Now().Unix()) }
