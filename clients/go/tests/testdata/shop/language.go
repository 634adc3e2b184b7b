// Generic methods, promoted fields as keys, new with a value, and the standard library's UUIDs.

package shop

import (
	"time"
	"uuid"

	"outrigger.dev/outrigger.git/clients/go/workflow"
)

type shelf struct{ stock map[string]int }

func (s shelf) add[Item ~string](item Item) { s.stock[string(item)]++ }

func (shelf) tally[Item ~string, Count ~int](counts map[string]Count, item Item) {
	counts[string(item)]++
}

func (shelf) label[Item any](item Item) (Item, time.Time) {
	return item, time.Now() // want: time.Now
}

func (shelf) reserve[Item any](ctx *workflow.Context, item Item) error {
	_, err := echo.Run(ctx, item)
	return err
}

var window shelf

func genericMethods(ctx *workflow.Context) {
	window.add("ada")                         // want: the write to window
	window.add[string]("ada")                 // want: the write to window
	shelf.add[string](window, "ada")          // want: the write to window
	shelf{}.tally[string, int](visits, "ada") // want: the write to visits
	window.reserve[int](ctx, 1)               // want: window.reserve[int] returns an error that is dropped
	window.label[int](1)
	window.tally[string, int](map[string]int{}, "ada")
}

type timed struct{ clock func() time.Time }

type kiosk struct {
	shelf
	timed
}

var corner = kiosk{clock: time.Now}

func promotedKeys(*workflow.Context) {
	corner.clock() // want: time.Now

	shared := kiosk{stock: visits}
	shared.stock["ada"]++ // want: the write to visits

	own := kiosk{stock: map[string]int{}}
	own.stock["ada"]++
}

func newWithValue(*workflow.Context) {
	shared := new(shelf{stock: visits})
	shared.stock["ada"]++ // want: the write to visits

	copied := new(orders)
	*copied++

	empty := new(shelf)
	empty.stock["ada"]++
}

func standardIDs(ctx *workflow.Context) {
	uuid.New()   // want: uuid.New makes a new id: use ctx.UUID
	uuid.NewV7() // want: uuid.NewV7 makes a new id
	uuid.MustParse(ctx.UUID())
}
