// The ways in which a function becomes workflow code.

package shop

import (
	"os"
	"slices"
	"time"

	"example.com/shop/billing"
	"outrigger.dev/outrigger.git/clients/go/workflow"
)

var (
	age    = workflow.NewQuery[none, time.Duration]("age")
	rename = workflow.NewUpdate[string, string]("rename")

	now    = time.Now
	checks = map[string]func(){"region": checkRegion}
)

// A helper comes before its workflow, which must still be the end of its chain.
func remind(ctx *workflow.Context) { ctx.SetStatus(billing.DueDate()) } // chain: remind

var _ = workflow.New("invoice", func(ctx *workflow.Context, began time.Time) (none, error) {
	remind(ctx) // chain: invoice
	billing.Rate("EUR")
	recurse(3)
	age.Handle(ctx, func(none) (time.Duration, error) {
		return time.Since(began), nil // want: time.Since
	})
	rename.Handle(ctx, applyName)
	workflow.Go(ctx, func() (none, error) {
		return none{}, os.Remove("draft") // want: os.Remove
	})
	slices.SortFunc([]int{}, byLuck)
	now() // want: time.Now
	checks["region"]()
	return none{}, nil
})

func recurse(depth int) {
	if depth > 0 {
		recurse(depth - 1)
	}
	orders = depth // want: the write to orders
}

func applyName(name string) (string, error) {
	return os.ExpandEnv(name), nil // want: os.ExpandEnv
}

func byLuck(int, int) int {
	return os.Getpid() // want: os.Getpid
}

func checkRegion() {
	os.Getenv("REGION") // want: os.Getenv
}

type booker interface{ Book() }

type service struct {
	booker
	ledger booker
	clock  func() time.Time
	runs   int
}

func newService(ledger booker, clock func() time.Time) *service {
	return &service{booker: paper{}, ledger: ledger, clock: clock}
}

type paper struct{}

func (paper) Book() {
	os.Create("ledger") // want: os.Create
}

func (s *service) run(*workflow.Context, none) (none, error) {
	s.ledger.Book()
	s.Book()
	s.clock() // want: time.Now
	s.runs++  // want: the write to s.runs
	return none{}, nil
}

func Declare() {
	ledger, _ := billing.NewLedger(db)
	workflow.New("service", newService(ledger, time.Now).run)

	started := 0
	workflow.New("captured", func(*workflow.Context, none) (int, error) {
		started++ // want: the write to started
		return started, nil
	})
}

// holder gets the context through a field.
type holder struct{ ctx *workflow.Context }

func (h holder) stamp() {
	h.ctx.SetStatus(time.Now()) // want: time.Now
}

type flow = workflow.Context

func aliased(*flow) {
	time.Now() // want: time.Now
}
